"""The page lists a node's problems as text, and gives the advice in the node's panel."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.cli.node_problems import NAME, fill
from tests.dashboard.browser import daemon, visit, wait

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_problems_are_listed_with_their_age_and_advice(browser: Browser, tmp_path: Path) -> None:
    with daemon(tmp_path / "home", "--name", NAME, "--blobs-max-mb", "4") as address:
        fill(tmp_path / "home", tmp_path)
        with visit(browser, address) as page:
            wait(page, "true")
            page.keyboard.press("Escape")
            panel = page.get_by_label("Problems")
            text = f"{NAME}store-filling85% of the blob store of 4 MiB is in useReported now"
            expect(panel).to_contain_text(text)
            expect(page.locator("body")).to_contain_text("1 with problems")
            panel.get_by_role("button").first.click()
            expect(panel).to_contain_text("Advice: let standing jobs remove their files")
