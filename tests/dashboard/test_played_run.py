"""Finished runs in the page: served, inside their report, and as release 0.1.0 left them."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace
from playwright.sync_api import Browser, expect

from meshd.dashboard.page import page_html
from protocols.types import SECOND
from sim.outcomes.outcome import JobEvent
from sim.report.run_folder import read_run
from sim.report.run_scene import RunScene
from tests.dashboard.browser import click, find, serving, visit, wait
from tests.dashboard.page_layout import cut_parts
from tests.orbits.sky.sample_catalog import LINES
from tests.released.mixed_mesh import released_tree

pytestmark = pytest.mark.long

HEAD = 'name = "</script><b>"\nquestion = ""\nmethod = ""\nexpectation = ""\nduration = "30s"\n'
RING = """members = ["a", "b", "c"]
cables = [{between = ["a", "b"]}, {between = ["b", "c"]}, {between = ["a", "c"]}]
packets = [{count = 100, rate_hz = 5, pairs = [["a", "c"]], ping = true}]
jobs = [{from = "a", to = "a", shards = 6, at = "3s"}]
timeline = [{do = "cut", between = ["a", "c"], at = "10s", for = "10s"}]
"""
CATALOGUE = 'catalog = "sky.tle"\nepoch = "2025-09-23T07:00:00Z"\nstations = ["Oslo"]'
LATE = """constellation = "D:8000:0:2/1/0"
stations = ["Oslo"]
jobs = [{from = "Oslo", to = "Oslo", shards = 1, at = "1s", estimate_s = 9, deadline_s = 5}]
"""


def run(folder: Path, text: str, tree: Path | None = None) -> Path:
    (folder / "a.toml").write_text(HEAD + text)
    (folder / "sky.tle").write_text("".join(LINES[30:60] + LINES[:30]))
    command = [sys.executable, "-m", "sim.cli", "run", folder / "a.toml", "--out", folder / "run"]
    subprocess.run(command, cwd=tree, check=True)
    return folder / "run"


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return run(tmp_path_factory.mktemp("ring"), RING)


@pytest.mark.extended
def test_a_run_is_played_with_its_faults(browser: Browser, ring: Path) -> None:
    with (
        serving("sim.cli", "view", str(ring), "--no-open") as address,
        visit(browser, address) as page,
    ):
        why = expect(page.locator("#why"))
        why.to_contain_text("completed, 6 of 6")
        click(page, "cut")
        find(page, "a to c")
        # The ping at the instant of the cut waits until the nodes have noticed it.
        detour = r"20.0ms round trip.*2\.0 s measured.*There is no other path"
        why.to_contain_text(re.compile(detour))
        expect(page.locator("#facts")).to_contain_text("2 links · 1 failed")
        page.keyboard.press("3")
        why.to_contain_text(re.compile(r"10.0ms round trip.*10.00 ms longer"))


@pytest.mark.extended
def test_a_report_plays_by_itself_and_takes_links(browser: Browser, ring: Path) -> None:
    with visit(
        browser, f"{(ring / 'report.html').as_uri()}#t=2026-01-01T12:00:15Z&route=a&route=c"
    ) as page:
        player = page.frame_locator("iframe")
        page.locator("iframe").scroll_into_view_if_needed()
        expect(player.locator("#why .big")).to_contain_text("20.0")
        expect(player.locator("#facts")).to_contain_text("</script><b>")
        click(player, "b")
        expect(page).to_have_url(re.compile("node=b"))


@pytest.mark.extended
def test_a_report_shows_why_a_job_was_late_at_any_width(browser: Browser, tmp_path: Path) -> None:
    with visit(browser, (run(tmp_path, LATE) / "report.html").as_uri()) as page:
        player = page.frame_locator("iframe")
        page.locator("iframe").scroll_into_view_if_needed()
        player.get_by_label("Jobs", exact=True).get_by_role("button").click()
        expect(player.locator("#why")).to_contain_text("Why it was late: it needs more run time")
        for width in (320, 390, 844, 1_400):
            page.set_viewport_size({"width": width, "height": 800})
            player.locator("#search").click()
            assert cut_parts(player) == []
            cause = page.locator("#late").get_by_text("too long (1)").bounding_box()
            assert cause and cause["x"] + cause["width"] < width


@pytest.mark.extended
def test_the_last_of_100_000_shards_can_be_clicked(
    browser: Browser, ring: Path, tmp_path: Path
) -> None:
    saved = read_run(ring)
    steps = tuple(
        JobEvent(
            saved.outcome.start + (n // 100 * 25 + ms) * SECOND // 1_000, what, n, f"n{n % 100}"
        )
        for n in range(100_000)
        for ms, what in ((0, "held"), (20, "finished"))
    )
    outcome = replace(saved.outcome, jobs=(replace(saved.outcome.jobs[0], steps=steps),))
    (tmp_path / "a.html").write_text(
        page_html(RunScene(saved._replace(outcome=outcome)).answers()), "utf-8"
    )
    with visit(browser, f"{(tmp_path / 'a.html').as_uri()}#t=2026-01-01T12:00:24.985Z") as page:
        click(page, "100,000 shard runs")
        wait(page, "meshd.axis.body.clientHeight > 200")
        page.keyboard.type("]]]]]")
        x, y = page.evaluate(
            "meshd.axis.scroller.scrollTop = 1e4, "
            "[meshd.axis.x(meshd.view.t), meshd.axis.body.clientHeight - 8]"
        )
        page.click("#lanes canvas", position={"x": x, "y": y})
        expect(page.locator("#why h2")).to_contain_text("Shard 99999 of")


@pytest.mark.extended
def test_a_run_keeps_its_catalogue(tmp_path: Path) -> None:
    folder = run(tmp_path, CATALOGUE)
    (tmp_path / "sky.tle").unlink()
    assert RunScene(read_run(folder)).note == ""


@pytest.mark.extended
def test_an_older_run_is_played_while_its_catalogue_is_the_same(
    browser: Browser, tmp_path: Path
) -> None:
    saved = read_run(run(tmp_path, CATALOGUE, released_tree("0.1.0")))
    scene = RunScene(saved)
    assert scene.note == "" and scene.answers()[2][1].names == saved.outcome.nodes
    (tmp_path / "sky.tle").write_text("".join(LINES))
    assert "sky.tle has changed since" in RunScene(saved).note
    (tmp_path / "sky.tle").unlink()
    with serving("sim.cli", "view", str(saved.path)) as address, visit(browser, address) as page:
        expect(page.get_by_role("alert")).to_contain_text(
            "Only the start is shown: the catalogue sky.tle is gone"
        )
        find(page, "oslo")
        expect(page.locator("#why")).to_contain_text("Ground station at 60° N, 11° E")
