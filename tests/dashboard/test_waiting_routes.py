"""Routes across a gap, as the page shows them and as `meshd route` predicts them."""

import json
import re
from collections.abc import Iterator
from itertools import permutations
from random import Random
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect

from meshd.orbits.sky import format_time, parse_time
from meshd.queries.plan_predictor import PlanPredictor
from meshd.routing.fewest_hops import fewest_hops
from protocols.types import HOUR, SECOND
from sim.experiment import prepare
from sim.scenario.files import ScenarioFile, parse_scenario
from tests.cli.conftest import meshd
from tests.dashboard.browser import find, visit, wait
from tests.dashboard.local_mesh import LocalMesh
from tests.dashboard.page_layout import cut_parts, drawn_texts
from tests.patience import until

pytestmark = pytest.mark.long

FLEET = """constellation = "D:8000:0:2/1/0"
stations = ["Singapore", "Nairobi"]
link.isl = "none"
duration = "4h"
"""
"""Two satellites without lasers, neither of which is above Nairobi at the start."""

NODES = ("Singapore", "Nairobi", "s-1-1", "s-1-2")


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    mesh = LocalMesh(tmp_path_factory.mktemp("fleet") / "home")
    mesh.folder.with_name("fleet.toml").write_text(FLEET)
    try:
        mesh.run("local", "up", str(mesh.folder.with_name("fleet.toml")))
        yield mesh
    finally:
        mesh.run("local", "down")


@pytest.fixture(scope="module")
def page(browser: Browser, fleet: LocalMesh) -> Iterator[Page]:
    with visit(browser, fleet.address(), loses_daemon=True) as opened:
        wait(opened, "meshd.snapshot.nodes.size === 4")
        yield opened


def shown_route(page: Page, ends: tuple[str, str], at: str) -> dict[str, Any]:
    """Move the cursor to a time, and return the route's span once the page has it."""
    page.evaluate("hash => location.hash = hash", f"t={at}&route={ends[0]}&route={ends[1]}")
    is_chosen = f"String(meshd.route?.ends) === {json.dumps(','.join(ends))}"
    wait(page, f"{is_chosen} && meshd.view.t === Date.parse('{at}') / 1000 && meshd.route.span")
    return page.evaluate("meshd.route.span")


@pytest.mark.parametrize("ahead_s", [5, 1_800])
def test_the_page_agrees_with_the_command_on_every_pair(
    page: Page, fleet: LocalMesh, ahead_s: int
) -> None:
    waiting = 0
    for ends in permutations(NODES, 2):
        now_s = page.evaluate("Math.round(meshd.mesh.scene.now_s)")
        at = format_time((now_s + ahead_s) * SECOND)
        span = shown_route(page, ends, at)
        route = meshd("route", *ends, "--at", at, "--json", MESHD_HOME=str(fleet.folder)).json
        if "error" in route:
            assert route["error"]["code"] == "no-route"
            expect(page.locator("#why .next b").first).to_have_text("No route")
            continue
        expect(page.locator(".hops li > :first-child")).to_have_text(route["path"])
        if not span.get("waiting"):
            assert span["rtt_ms"] == pytest.approx(route["rtt_ms"], abs=0.5)
            continue
        waiting += 1
        arrives = parse_time(at) + round(route["one_way_ms"] * 1e6)
        assert span["waiting"]["arrives_s"] == pytest.approx(arrives / SECOND, abs=0.01)
        expect(page.locator("#why")).to_contain_text(f"Arrives at {format_time(arrives)[11:19]}")
    assert waiting >= 6


@pytest.mark.parametrize("width", [390, 1_400])
def test_the_wait_on_board_is_in_the_panel_on_the_globe_and_on_the_axis(
    page: Page, width: int
) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    page.keyboard.press("l")
    find(page, "Nairobi to Singapore")
    why = expect(page.locator("#why"))
    why.to_contain_text(re.compile(r"It waits [\d.]+ (h|min) on board s-1-\d"))
    why.not_to_contain_text(re.compile(r"fibre|\d ms round|\dT\d\d:"))
    wait(page, "!meshd.view.facing")
    until(lambda: any(text.startswith("waits ") for text in drawn_texts(page, "#over")), 10)
    page.get_by_role("button", name="Arrives at").click()
    assert any(text.startswith("waits ") for text in drawn_texts(page, "#axis"))
    assert cut_parts(page) == []


def test_a_span_has_the_route_of_a_packet_that_is_sent_at_any_time_in_it(tmp_path) -> None:
    text = FLEET.replace("D:8000:0:2/1/0", "D:3000:10:3/1/0")
    document = ScenarioFile(tmp_path / "fleet.toml", text, parse_scenario(text))
    predictor = PlanPredictor(prepare(document).plan)
    plan = predictor.plan
    rng = Random(1)
    arrivals = set()
    for ends in permutations(range(len(plan.names)), 2):
        spans = predictor.route_spans(ends, (plan.start, plan.start + 3 * HOUR))
        for span in (span for span in spans if not span.path):
            for share in (0.001, rng.random(), 0.999):
                at_s = span.begin_s + share * (span.finish_s - span.begin_s)
                hops = fewest_hops(plan, ends, round(at_s * SECOND))
                assert bool(hops) == bool(span.waiting)
                if hops and span.finish_s - at_s > 0.1:  # Light takes longer as a pass ends.
                    assert hops[-1].arrive / SECOND == pytest.approx(
                        span.waiting.arrives_s, abs=0.1
                    )
                    arrivals.add(span.waiting.arrives_s)
    assert len(arrivals) > 8
