"""The page of a daemon among a million satellites, in a real browser."""

import io
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from playwright.sync_api import Browser, Page, expect

from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.stations import to_fixed
from protocols.types import SECOND
from tests.dashboard.browser import click, daemon, find, under_sky, visit, wait
from tests.orbits.lattice.whole_graph import lattice_of

pytestmark = pytest.mark.long


def check_positions(page: Page) -> None:
    """The page computes the satellites of the route itself, and must agree with the lattice."""
    t, points = page.evaluate(
        """() => { const {snapshot: {frame}, route, view} = meshd;
        const at = (name) => [name, frame.position(frame.index.get(name), view.t)];
        return [view.t, route.span.path.slice(1, -1).map(at)]; }"""
    )
    lattice = lattice_of("spacex-odc")
    at = round(t * SECOND)
    sites = [lattice.index_of(name) for name, _ in points]
    exact = to_fixed(lattice.positions(sites, at)[None], np.array([at]))[0]
    drawn = np.array([point for _, point in points]) * EARTH_RADIUS_KM
    assert len(sites) > 3 and np.abs(drawn - exact).max() < 1.0


@pytest.mark.extended
def test_every_panel_works_among_a_million_satellites(browser: Browser, tmp_path: Path) -> None:
    flags = (*under_sky(1_000_258), "--epoch", "2027-01-25T02:55:00Z")
    with daemon(tmp_path, *flags) as address, visit(browser, address) as page:
        panel = page.locator("#why")
        wait(page, "meshd.route.span && !meshd.view.facing")
        page.keyboard.press(" ")
        expect(page.locator("#facts")).to_contain_text("1,000,258 satellites · 1 daemon known")
        expect(panel).to_contain_text("Next best")
        check_positions(page)
        red, green, blue = np.asarray(
            Image.open(io.BytesIO(page.locator("#over").screenshot())).convert("RGB"), int
        ).T
        assert ((red > green + 20) & (blue > 200)).sum() > 1_000  # the violet of the polar rings
        sizes = "performance.getEntriesByType('resource').map((each) => each.decodedBodySize)"
        assert 0 < max(page.evaluate(sizes)) < 60_000

        find(page, "spacex-odc-4-7-2-5000")
        expect(panel).to_contain_text("no daemon is known there")
        click(page, "spacex-odc-4-7-2-5001")
        expect(panel).to_contain_text("paired by the policy lattice")
        find(page, "London and spacex-odc-3-2-7-17")
        expect(panel).to_contain_text("Not linked")
        find(page, "London")
        expect(page.get_by_label("Linked with")).to_contain_text("starlink-1-")

        page.keyboard.press("Escape")
        expect(panel).to_contain_text("a daemon knows only the nodes near it")
        page.keyboard.press("l")
        expect(page.locator("#key")).to_contain_text("0 of 23,862 zones")
        page.keyboard.press("f")
        expect(page.locator("#key")).to_contain_text("all satellites would not fit")
        # The page's delayed write of its view may come between a new address and its event.
        write = "history.replaceState(history.state, '', '#view=globe')"
        page.evaluate(f"location.hash = 'node=spacex-odc-9-9-9-9'; {write}")
        expect(panel).to_contain_text("No such node or site")
