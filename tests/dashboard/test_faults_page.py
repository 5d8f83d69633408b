"""The page draws the cut and slowed links of a local mesh, and lists them on a small screen."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.cli.conftest import meshd
from tests.dashboard.browser import visit, wait

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_the_faults_of_a_ring_are_seen_without_scrolling(browser: Browser, tmp_path: Path) -> None:
    def run(*words: str) -> str:
        result = meshd(*words, MESHD_HOME=str(tmp_path / "home"))
        assert result.code == 0, result
        return result.out.strip()

    try:
        run("local", "up", "3", "--topology", "ring")
        run("local", "cut", "node-2", "node-3")
        run("local", "slow", "node-1", "node-2", "--delay", "100ms", "--rate", "2Mb/s")
        address = run("dashboard", "--no-open", "--port", "0")
        with visit(browser, address, viewport={"width": 1366, "height": 768}) as page:
            wait(page, "true")
            expect(page.locator("#facts")).to_contain_text("2 links · 1 failed · 1 slowed")
            page.screenshot(path=tmp_path / "faults.png")
            for title in ("Injected faults", "Failed links"):
                expect(page.get_by_label(title)).to_be_in_viewport(ratio=1)
            run("local", "heal")
            wait(page, "meshd.snapshot.standing.length === 3 && !meshd.snapshot.faulty.length")
    finally:
        run("local", "down")
