"""The page shows the rollout of a resident program, with its metrics and its error as text."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from meshd.client import Mesh
from tests.cli.conftest import meshd
from tests.dashboard.browser import daemon, visit, wait

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_bad_update_is_shown_as_rolled_back(browser: Browser, tmp_path: Path) -> None:
    home = tmp_path / "home"
    with daemon(home, "--name", "a", "--allow-command") as address, visit(browser, address) as page:
        wait(page, "true")
        page.keyboard.press("Escape")
        panel = page.get_by_label("Rollout of fire")
        script = "meshd resident heartbeat queue=12 load=0.25; sleep 600"
        Mesh(home).start_resident("fire", ["sh", "-c", script], on=["a"], healthy_after_s=1)
        expect(panel).to_contain_text("load 0.25queue 12")
        for command in (("resident", "show", "fire"), ("top",)):
            assert "load=0.25 queue=12" in meshd(*command, home=home).out
        expect(panel).to_contain_text("Latest version: 1. Nodes: 1 running.")
        Mesh(home).update_resident(
            "fire", ["sh", "-c", "echo '<b>no band' >&2; exit 1"], canary=["a"], healthy_after_s=60
        )
        expect(panel).to_contain_text("Latest version: 2. Nodes: 1 rolled-back.")
        expect(panel).to_contain_text("a (canary)rolled-backversion 1;")
        expect(panel).to_contain_text("<b>no band")
        Mesh(home).stop_resident("fire", on=["a"])
        expect(panel).to_contain_text("a (taken out)stopped")
