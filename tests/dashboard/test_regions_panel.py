"""The regions of a live daemon, and a job that waits for its satellite, in a real browser."""

import io
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from playwright.sync_api import Browser, Page, expect

from tests.cli.conftest import meshd
from tests.dashboard.browser import click, daemon, visit, wait
from tests.patience import until

pytestmark = pytest.mark.long


def green_pixels(page: Page) -> int:
    """Count the pixels of the picture that have the colour of a region's outline."""
    picture = Image.open(io.BytesIO(page.locator("#over").screenshot())).convert("RGB")
    return int((np.abs(np.asarray(picture, int) - (0x59, 0xE0, 0xAE)).max(axis=-1) < 25).sum())


@pytest.mark.extended
def test_page_draws_a_region_and_says_when_a_job_starts(browser: Browser, tmp_path: Path) -> None:
    # This satellite reaches London at 00:14:58.
    orbit = ("--constellation", "iridium", "--satellite", "iridium-4-1", "--allow-command")
    job = tmp_path / "job.toml"
    job.write_text('command = ["true"]\ndeadline_s = 3600\n[placement]\nregion = "London"\n')
    with (
        daemon(tmp_path, *orbit, "--epoch", "2026-01-01T00:00:00Z") as address,
        visit(browser, address) as page,
    ):
        panel = page.locator("#why")
        assert meshd("job", "submit", str(job), "--detach", home=tmp_path).code == 0
        wait(page, "true")
        click(page, "job")
        expect(panel).to_contain_text("iridium-4-1 comes at 2026-01-01 00:14:58 UTC")
        page.keyboard.press("Escape")
        click(page, "Regions and their capacity")
        before = green_pixels(page)
        click(page, "europe")
        expect(panel).to_contain_text("Work can start")
        expect(panel.get_by_label("Satellites in the region")).to_contain_text("iridium-")
        expect(panel.get_by_label("Forecast").locator("g")).to_have_count(12)
        until(lambda: green_pixels(page) > before + 500, 60)
