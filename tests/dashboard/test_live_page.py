"""Every panel and action of the page on real daemons, in a real browser."""

import io
import json
import re
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from playwright.sync_api import Browser, expect

from meshd.dashboard.page import PAGE
from meshd.orbits.sky import format_time, sky_from_preset
from meshd.orbits.sky.stations import to_fixed
from tests.cli.conftest import meshd
from tests.dashboard.browser import (
    click,
    click_between,
    daemon,
    find,
    frame_cost_ms,
    serving,
    under_sky,
    visit,
    wait,
)
from tests.free_ports import free_port

pytestmark = pytest.mark.long

MARKUP = "<img src=x onerror=alert(1)>"


def test_a_first_mesh_is_joined_and_put_to_work(browser: Browser, tmp_path: Path) -> None:
    def submit(script: str, more: str = "") -> None:
        (tmp_path / "run.sh").write_text(script)
        (tmp_path / "a.job.toml").write_text(
            f'name = "{MARKUP}"\nkind = "command"\nshards = 3\nfiles = ["run.sh"]\n'
            f'command = ["sh", "files/run.sh"]\n{more}'
        )
        page.keyboard.press("Escape")
        page.get_by_label("Choose files").set_input_files(
            [tmp_path / "a.job.toml", tmp_path / "run.sh"]
        )

    with (
        daemon(tmp_path / "a", "--name", "a", "--slots", "0") as address,
        daemon(tmp_path / "b", "--name", MARKUP, "--allow-command", "--craft", "bench") as other,
        visit(browser, address, refusals=1) as page,
    ):
        why = expect(page.locator("#why"))
        why.to_contain_text("This mesh has no constellation")
        page.get_by_label("Address").fill(meshd("id", "--address", home=tmp_path / "b").out)
        click(page, "Connect")
        wait(page, "meshd.snapshot.standing.length == 1")
        click_between(page, "a", MARKUP)
        why.to_contain_text(re.compile(r"LinkedA standing link.* ms round trip"))
        click(page, "Show the route")
        why.to_contain_text("ms measured")
        submit("", "shrds = 1")
        why.to_contain_text(re.compile(r"a.job.toml, line 6.*shrds"))
        submit(f"echo '{MARKUP}' >&2; sleep 0.2; printf x")
        why.to_contain_text("completed, 3 of 3")
        click(page, "Logs")
        why.to_contain_text(f"[2] {MARKUP}")
        with page.expect_download() as download:
            click(page, "Result")
        assert download.value.path().read_text() == "xxx"
        x = page.evaluate("meshd.axis.x([...meshd.mesh.work.bars.values()][0].finished)")
        page.click("#lanes canvas", position={"x": x, "y": 8})
        why.to_contain_text(f"{MARKUP}, chosen")
        with visit(browser, other) as second:
            expect(second.locator("#why")).to_contain_text("Remote jobs that ran shards here")
            click_between(second, MARKUP)
            expect(second.locator("#why")).to_contain_text(
                re.compile(r"Charge\d+%Temperature-?\d+ °C")
            )
        submit("seq 30000 >&2")
        why.to_contain_text("completed, 3 of 3")
        click(page, "Logs")
        start_and_gap = re.compile(r"^\[\d\] 1\n.*\nmeshd: some standard error", re.DOTALL)
        expect(page.locator("#why samp")).to_contain_text(start_and_gap)
        submit("sleep 60")
        click(page, "Cancel")
        why.to_contain_text("cancelled, 0 of 3")
        find(page, "a")
        click(page, "Drain")
        why.to_contain_text("Drained: 0 shards")
        why.to_contain_text("Statedrained")
        click(page, "Undrain")
        why.to_contain_text("Statealive")
        page.keyboard.press("Escape")
        for job in meshd("job", "ls", "--json", home=tmp_path / "a").json:
            why.to_contain_text(f"{job['job']}, {job['submitted_at'][:19].replace('T', ' ')} UTC")
        assert page.locator("img").count() == 0


@pytest.mark.extended
def test_the_demo_heals_what_is_failed_by_hand(browser: Browser, tmp_path: Path) -> None:
    with (
        serving("meshd.cli", "demo", "--open", "--homes", str(tmp_path)) as address,
        visit(browser, address) as page,
    ):
        why, path = expect(page.locator("#why")), "meshd.route.span.path"
        wait(page, "meshd.mesh.events.some(event => event.kind == 'job-completed')")
        why.to_contain_text("ms measured")
        relay = page.evaluate(f"{path}[3]")
        find(page, relay)
        click(page, "Fail this node")
        why.to_contain_text(re.compile("StategoneSuspected by.*iridium-.*Slots"))
        wait(page, f"meshd.route.span && {path}.length && !{path}.includes('{relay}')")
        assert page.evaluate("meshd.snapshot.loads.some(load => load > 0)")
        click(page, "Restore this node")
        why.to_contain_text("Statealive")
        find(page, "iridium-1-1 and iridium-1-2")
        click(page, "Fail this link")
        expect(page.locator("#why .next b")).to_have_text("Failed")
        for command in ("nodes", "peers", "table", "links", "top"):
            assert max(map(len, meshd(command, home=tmp_path / "London").out.splitlines())) <= 100


@pytest.mark.extended
@pytest.mark.parametrize(
    "satellites", [72, 1_584, pytest.param(10_000, marks=pytest.mark.extended)]
)
def test_a_sky_moves_and_answers(
    browser: Browser, tmp_path: Path, satellites: int, record_property: Callable
) -> None:
    flags = under_sky(satellites)
    with (
        daemon(tmp_path, *flags, "--epoch", "2026-01-01T06:00:00Z") as address,
        visit(browser, address) as page,
    ):
        why = expect(page.locator("#why"))
        why.to_contain_text("ms longer")
        expect(page.locator("#facts")).to_contain_text(f"{satellites:,} satellites")
        record_property("frame_ms", frame_cost_ms(page, 1))
        click(page, "+20 min")
        why.to_contain_text("Changes in")
        wait(
            page,
            "meshd.route.changes.at(-1)?.begin_s > meshd.view.t",
        )
        before = page.evaluate("String(meshd.route.span.path)")
        page.keyboard.press("n")
        wait(page, f"meshd.route.span && String(meshd.route.span.path) != '{before}'")
        wait(
            page,
            "meshd.view.t - meshd.snapshot.frame.begin < 300",
        )
        t, path, drawn = page.evaluate(
            "[meshd.view.t, meshd.route.span.path, meshd.snapshot.frame.position(7, meshd.view.t)]"
        )
        at = np.array([round(t * 1e9)])
        right = to_fixed(sky_from_preset(flags[1]).states_at(at)[0], at)[0, 7]
        assert np.linalg.norm(np.array(drawn) * 6_378.137 - right) < 0.3
        words = "route", "London", "Singapore", "--at", format_time(int(at[0])), "--timeline", "1s"
        assert meshd(*words, "--json", home=tmp_path).json["changes"][0]["names"] == path
        click_between(page, "London")
        why.to_contain_text("Contacts to come")
        page.get_by_label("Near, but not linked").get_by_role("button").first.click()
        why.to_contain_text(re.compile("Not linked.*(too low|below the horizon)"))
        click(page, "Graph")
        find(page, path[2])
        click_between(page, path[3], modifiers=["Shift"])
        why.to_contain_text("Linkedin sight of each other")


@pytest.mark.extended
def test_a_link_holds_the_view_and_a_paused_page_rests(browser: Browser, tmp_path: Path) -> None:
    sky = *under_sky(72), "--epoch", "2026-01-01T06:00:00Z"
    seen = "JSON.stringify([meshd.view.t.toFixed(1), meshd.view.ids, meshd.view.camera.zoom])"
    with (
        daemon(tmp_path / "a", *sky) as ours,
        daemon(tmp_path / "b", *sky) as theirs,
        visit(browser, ours, permissions=["clipboard-read", "clipboard-write"]) as page,
        visit(
            browser, theirs, viewport={"width": 360, "height": 740}, color_scheme="light"
        ) as phone,
    ):
        find(page, "tokyo")
        for key in (">", "+", "t", "?"):
            page.keyboard.press(key)
        click(page, "Close")
        expect(page.locator("html")).to_have_class("light")
        click(page, "Copy link")
        link = page.evaluate("navigator.clipboard.readText()")
        assert ours.partition("=")[2] not in link + page.url
        wait(phone, "!meshd.view.facing")
        phone.goto(f"{theirs.partition('#')[0]}#{link.partition('#')[2]}")
        phone.reload()
        wait(phone, f"{seen} == {json.dumps(page.evaluate(seen))}")
        assert phone.evaluate("document.body.scrollWidth") == 360
        wait(page, "!meshd.view.facing")
        frames, heard = page.evaluate("[meshd.stage.frames, meshd.mesh.heardAt]")
        wait(page, f"meshd.mesh.heardAt > {heard + 2_000}")
        assert page.evaluate("meshd.stage.frames") == frames
        pictures = []
        for way in ("canvas", "webgl"):
            page.goto(link.replace("#", f"?draw={way}#"))
            wait(
                page,
                f"meshd.route.span && (meshd.stage.globe.how == 'webgl') == {int(way == 'webgl')}",
            )
            pictures.append(
                np.asarray(Image.open(io.BytesIO(page.locator("#stage").screenshot()))).ravel()
            )
        assert np.corrcoef(*pictures)[0, 1] > 0.9


@pytest.mark.extended
def test_a_read_capability_shows_a_daemon_elsewhere(browser: Browser, tmp_path: Path) -> None:
    home, operator = tmp_path / "home", ("--operator", str(tmp_path / "operator"))
    assert meshd("operator", "init", operator[1]).code == 0
    assert (
        meshd(
            "operator",
            "sign",
            meshd("id", home=home).out.strip(),
            "--out",
            str(home / "node.cert"),
            *operator,
        ).code
        == 0
    )
    api = f"127.0.0.1:{free_port()}"
    with daemon(home, "--trust", f"{operator[1]}/operator.toml", "--api", api):
        for right, forms in (("read", 0), ("manage", 1)):
            capability = meshd("operator", "admit", right, *operator).out.strip()
            with (
                serving(
                    "meshd.cli",
                    "dashboard",
                    "--no-open",
                    MESHD_DAEMON=api,
                    MESHD_CAPABILITY=capability,
                ) as address,
                visit(browser, address) as page,
            ):
                expect(page.locator("#facts")).to_contain_text("1 daemon")
                assert page.locator("#why form").count() == forms


@pytest.mark.extended
def test_the_benchmark_page_reports(browser: Browser) -> None:
    with visit(browser, (PAGE.parent / "web/bench.html").as_uri() + "?s=0.3") as page:
        expect(page.locator("pre")).to_contain_text(
            re.compile(r"100000 satellites, \w+: \d+ frames")
        )
