"""The page gives a hop between two ground stations the delay that the router gives its fibre."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.cli.conftest import meshd
from tests.dashboard.browser import daemon, visit

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_a_fibre_hop_has_the_delay_of_its_route(browser: Browser, tmp_path: Path) -> None:
    home = tmp_path / "home"
    sky = ("--constellation", "S:780:86.4:6/2/1", "--stations", "London,Sydney", "--isl", "none")
    with daemon(home, *sky, "--link", "terrestrial_rate_bps=1e9", "--city", "London") as address:
        route = meshd("route", "London", "Sydney", "--json", home=home).json
        delay = f"{route['one_way_ms']:.1f} ms"
        with visit(browser, address) as page:
            why = expect(page.locator("#why"))
            why.to_contain_text("London")
            page.evaluate("location.hash = 'route=London&route=Sydney'")
            expect(page.locator(".hops")).to_have_text(f"Londonfibre, {delay}Sydney")
            page.get_by_text(f"fibre, {delay}").click()
            why.to_contain_text(f"km apart, {delay} by fibre")
