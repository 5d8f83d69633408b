"""The page's buttons change a local mesh, and the page then shows what the commands show."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from meshd.orbits.sky import parse_time
from protocols.types import SECOND
from tests.cli.conftest import meshd, up
from tests.dashboard.browser import click, daemon, find, visit, wait
from tests.dashboard.local_mesh import LocalMesh
from tests.dashboard.page_client import client_of
from tests.dashboard.page_layout import drawn_texts
from tests.patience import until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder that the ring's jobs can read."""
    return tmp_path_factory.mktemp("shared")


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory, shared: Path) -> Iterator[LocalMesh]:
    mesh = LocalMesh(tmp_path_factory.mktemp("ring") / "home")
    try:
        mesh.run("local", "up", "4", "--topology", "ring", "--share", str(shared))
        yield mesh
    finally:
        mesh.run("local", "down")


@pytest.fixture(scope="module")
def page(browser: Browser, ring: LocalMesh) -> Iterator[Page]:
    with visit(browser, ring.address(), loses_daemon=True) as opened:
        wait(opened, "meshd.snapshot.standing.length === 4")
        yield opened


def expect_route(page: Page, ring: LocalMesh, hops: int, least_ms: float = 0) -> None:
    """Wait until the page and `meshd route` agree on such a route from node-1 to node-2."""

    def agree() -> bool:
        shown = page.evaluate("meshd.route?.span")
        if not shown or len(shown["path"]) != hops + 1 or shown["rtt_ms"] < least_ms:
            return False
        route = ring.run("route", "node-1", "node-2")
        return (shown["path"], shown["rtt_ms"]) == (route["path"], pytest.approx(route["rtt_ms"]))

    until(agree, 60)


def test_a_route_follows_the_link_that_is_failed_and_restored(page: Page, ring: LocalMesh) -> None:
    find(page, "node-1 to node-2")
    expect_route(page, ring, hops=1)
    find(page, "node-1 and node-2")
    click(page, "Fail this link")
    expect(page.locator("#why .next b")).to_have_text("Failed")
    assert ring.faults() == [["node-1", "node-2"]]
    expect_route(page, ring, hops=3)
    click(page, "Restore this link")
    expect_route(page, ring, hops=1)
    assert ring.faults() == []


def test_the_past_never_shows_the_detour_of_today(page: Page, ring: LocalMesh) -> None:
    def hops_at(at_s: float) -> int | None:
        page.evaluate("t => meshd.view.t = t", at_s)
        drawn_texts(page, "#over")
        wait(page, "meshd.route.span || meshd.route.isUnknown")
        return page.evaluate("meshd.route.span && meshd.route.span.path.length - 1")

    find(page, "node-1 to node-2")
    expect_route(page, ring, hops=1)
    page.wait_for_timeout(2_000)
    before_s = page.evaluate("meshd.view.t") - 0.5
    ring.run("local", "cut", "node-1", "node-2")
    try:
        expect_route(page, ring, hops=3)
        page.keyboard.press(" ")
        assert hops_at(before_s) == 1
        find(page, "node-2 to node-1")
        expect(page.locator("#why")).to_contain_text("Not known")
        assert hops_at(before_s) is None
    finally:
        ring.run("local", "heal")
        page.keyboard.press("l")
    find(page, "node-1 to node-2")
    expect_route(page, ring, hops=1)


def test_the_keyboard_keeps_its_focus_and_scrolls_the_panel(page: Page, ring: LocalMesh) -> None:
    page.set_viewport_size({"width": 1_280, "height": 380})
    find(page, "node-1 and node-4")
    for button, outcome in (("Fail", "Nothing passes now"), ("Restore", "Restored")):
        expect(page.get_by_role("button", name=f"{button} this link")).to_be_visible()
        if button == "Fail":
            page.get_by_role("button", name="Fail this link").focus()
        page.keyboard.press("Enter")
        expect(page.locator("#why")).to_contain_text(outcome)
    expect(page.get_by_role("button", name="Fail this link")).to_be_focused()
    page.locator("#why h2").get_by_role("button", name="node-1").press("Enter")
    expect(page.locator("#why")).to_be_focused()
    camera = page.evaluate("meshd.view.camera")
    page.keyboard.press("ArrowDown")
    wait(page, "document.getElementById('why').scrollTop > 0")
    assert page.evaluate("meshd.view.camera") == camera
    page.set_viewport_size({"width": 1_280, "height": 800})


@pytest.mark.extended
def test_a_route_follows_a_slowed_link(page: Page, ring: LocalMesh) -> None:
    find(page, "node-1 to node-2")
    expect_route(page, ring, hops=1)
    ring.run("local", "slow", "node-1", "node-2", "--delay", "200ms")
    expect_route(page, ring, hops=3)
    ring.run("local", "slow", "node-3", "node-4", "--delay", "400ms")
    expect_route(page, ring, hops=1, least_ms=400)
    ring.run("local", "heal")


def test_a_node_is_failed_restored_drained_and_undrained(page: Page, ring: LocalMesh) -> None:
    find(page, "node-3")
    click(page, "Fail this node")
    expect(page.locator("#why")).to_contain_text("Nothing passes now")
    assert ring.faults() == [["node-3"]]
    click(page, "Restore this node")
    expect(page.locator("#why")).to_contain_text("Restored")
    assert ring.faults() == []
    find(page, "node-1")
    for button, outcome in (("Drain", "Drained: 0 shards"), ("Undrain", "accepts work again")):
        click(page, button)
        expect(page.locator("#why")).to_contain_text(outcome)
        (own,) = (row for row in ring.run("nodes") if row["name"] == "node-1")
        assert own["drained"] is (button == "Drain")


def test_only_a_link_can_be_failed_and_events_name_their_nodes(page: Page) -> None:
    find(page, "node-1 and node-3")
    expect(page.locator("#why .next b")).to_have_text("Not linked")
    expect(page.get_by_role("button", name="Fail this link")).to_have_count(0)
    peers = page.evaluate("meshd.mesh.events.filter(e => e.kind == 'link-up').map(e => e.text)")
    assert set(peers) == {"node-2", "node-4"}


def test_no_tab_gets_more_rights_than_its_address_gave(page: Page, ring: LocalMesh) -> None:
    managing = ring.address()
    reading = ring.address("--read-only")
    secret = managing.partition("=")[2]
    fault = {"nodes": ["node-1", "node-2"]}
    assert client_of(reading).post("/v1/faults", json=fault).status_code == 403
    assert secret not in client_of(reading).get("/session").text
    assert client_of(managing).post("/v1/dashboard", json={}).status_code == 404
    with page.context.new_page() as tab:
        tab.goto(page.url)
        expect(tab.locator("#facts")).to_contain_text("read only")
        assert secret not in tab.evaluate("JSON.stringify(localStorage)")
    page.reload()
    find(page, "node-1")
    expect(page.get_by_role("button", name="Drain")).to_be_visible()


def test_connect_links_another_daemon(page: Page, ring: LocalMesh, tmp_path: Path) -> None:
    with daemon(tmp_path, "--name", "guest"):
        page.keyboard.press("Escape")
        page.get_by_label("Address").fill(meshd("id", "--address", home=tmp_path).out)
        click(page, "Connect")
        expect(page.locator("#why")).to_contain_text("Linked to guest")
        assert "guest" in [row["name"] for row in ring.run("peers")]
        ring.run("disconnect", "guest")


@pytest.mark.parametrize(
    ("button", "chosen"),
    [("Choose files", "job.toml"), pytest.param("Choose a folder", "", marks=pytest.mark.extended)],
)
def test_a_job_is_submitted_and_cancelled(
    page: Page, ring: LocalMesh, tmp_path: Path, button: str, chosen: str
) -> None:
    why = expect(page.locator("#why"))
    (tmp_path / "job.toml").write_text('name = "j"\nkind = "command"\ncommand = ["sleep", "600"]\n')
    page.keyboard.press("Escape")
    page.get_by_label(button).set_input_files(tmp_path / chosen)
    why.to_contain_text("running, 0 of 1")
    job = page.evaluate("meshd.view.ids[0]")
    assert ring.status_of(job) == "running"
    click(page, "Cancel")
    why.to_contain_text("cancelled, 0 of 1")
    assert ring.status_of(job) == "cancelled"


def test_the_page_outlives_a_pause_and_a_restart(page: Page, ring: LocalMesh) -> None:
    address = ring.address()
    notice = expect(page.locator("#notice"))
    live = expect(page.locator("#live"))
    page.set_viewport_size({"width": 390, "height": 500})
    find(page, "node-1")
    page.get_by_label("Linked with").scroll_into_view_if_needed()
    ring.run("local", "pause", "node-1")
    try:
        notice.to_contain_text("node-1 has not answered since")
        notice.to_be_in_viewport(ratio=1)
        live.to_have_attribute("aria-pressed", "false")
    finally:
        ring.run("local", "resume", "node-1")
    notice.to_be_hidden()
    with page.expect_event("load"):
        ring.run("restart")
    live.to_have_attribute("aria-pressed", "true")
    expect(page.get_by_role("button", name="Drain")).to_be_visible()
    assert ring.address() == address


def test_jobs_from_before_a_restart_keep_their_time_and_their_shards(
    page: Page, ring: LocalMesh, shared: Path, tmp_path: Path
) -> None:
    page.set_viewport_size({"width": 1_280, "height": 800})
    ring.run("job", "run", "--id=older", "--name=older", "true")
    last_goes_on = f"[ {{shard}} = 9 ] && [ ! -e {shared}/end ]"
    say = "echo said {shard} >&2"
    command = f'["sh", "-c", "while {say}; sleep 2; {last_goes_on}; do :; done; {say}"]'
    (tmp_path / "job.toml").write_text(f'name = "under"\ncommand = {command}\nshards = 10\n')
    ring.run("job", "submit", "--detach", "--id=under", str(tmp_path / "job.toml"))
    with page.expect_event("load"):
        ring.run("restart")
    log_or_referral = re.compile(r"said \d|meshd job logs")
    until(lambda: log_or_referral.search(ring.log_of("under")), 90)
    (shared / "end").touch()
    until(lambda: ring.status_of("under") == "completed", 90)
    page.keyboard.press("Escape")
    click(page, "older")
    wait(page, "!meshd.view.live")
    job = ring.run("job", "show", "older")
    times_s = [parse_time(job[key]) / SECOND for key in ("submitted_at", "ended_at")]
    assert times_s[0] <= page.evaluate("meshd.view.t") <= times_s[1]
    page.keyboard.press("Escape")
    click(page, "under")
    shards = page.get_by_label("Shards", exact=True).get_by_role("button", name=" on ")
    until(lambda: len({text.split()[0] for text in shards.all_inner_texts()}) == 10, 30)
    expect(page.locator("body")).not_to_contain_text(re.compile("remote job", re.IGNORECASE))
    click(page, "Logs")
    expect(page.locator("#why samp")).to_contain_text(log_or_referral)


@pytest.mark.extended
def test_the_advice_after_a_stop_brings_the_page_back(browser: Browser, tmp_path: Path) -> None:
    with (
        daemon(tmp_path, "--name", "alone") as address,
        visit(browser, address, loses_daemon=True) as page,
    ):
        wait(page, "true")
        assert meshd("down", home=tmp_path).code == 0
        advice = re.compile("alone has stopped.*meshd up.*meshd dashboard")
        expect(page.locator("#notice")).to_contain_text(advice)
        page.evaluate("Object.defineProperty(document, 'hidden', { value: true })")  # no polls
        up(tmp_path)
        port = str(client_of(address).base_url.port)
        renewed = meshd("dashboard", "--no-open", "--port", port, home=tmp_path).out.strip()
        with page.expect_event("load"):
            page.goto(renewed)
        expect(page.locator("#live")).to_have_attribute("aria-pressed", "true")


@pytest.mark.extended
def test_a_planned_link_of_two_other_nodes_is_failed(browser: Browser, tmp_path: Path) -> None:
    scenario = tmp_path / "orbit.toml"
    scenario.write_text('constellation = "D:8000:0:5/1/0"\nstations = ["Singapore"]\n')
    mesh = LocalMesh(tmp_path / "home")
    try:
        mesh.run("local", "up", str(scenario))
        with visit(browser, mesh.address()) as page:
            find(page, "s-1-2 to s-1-3")
            wait(page, "meshd.route?.basis === 'members' && meshd.route.span.path.length === 2")
            find(page, "s-1-2 and s-1-3")
            click(page, "Fail this link")
            wait(page, "meshd.route.span.path.length === 5")
            assert mesh.faults() == [["s-1-2", "s-1-3"]]
            click(page, "Restore this link")
            wait(page, "meshd.route.span.path.length === 2")
            assert mesh.faults() == []
    finally:
        mesh.run("local", "down")


@pytest.mark.extended
def test_a_token_survives_restarts_but_neither_a_close_nor_a_stop(tmp_path: Path) -> None:
    def status_after(*commands: tuple[str, ...]) -> int:
        address = meshd("dashboard", "--no-open", "--port", "0", home=tmp_path).out.strip()
        old = client_of(address)
        for words in (*commands, ("dashboard", "--no-open", "--port", str(old.base_url.port))):
            assert meshd(*words, home=tmp_path).code == 0
        return old.get("/session").status_code

    with daemon(tmp_path):
        assert status_after(("restart",), ("restart",)) == 200
        assert status_after(("dashboard", "--close"), ("restart",)) == 401
        assert status_after(("restart",), ("down",), ("up", "--detach")) == 401


@pytest.mark.extended
def test_a_change_beyond_the_axis_is_foretold(browser: Browser, tmp_path: Path) -> None:
    sky = "--constellation", "D:8000:0:5/1/0", "--stations", "Singapore,Nairobi"
    with (
        daemon(tmp_path, *sky, "--city", "Nairobi", "--epoch", "2026-01-01T06:03:00Z") as address,
        visit(browser, address) as page,
    ):
        find(page, "Singapore to Nairobi")
        expect(page.locator("#why")).to_contain_text(re.compile(r"Changes in 5\d min, at 06:58:2"))
        words = "route", "Singapore", "Nairobi", "--timeline", "1h", "--json"
        change = meshd(*words, home=tmp_path).json["changes"][1]
        upcoming = "meshd.route.changes.find(each => each.begin_s > meshd.view.t).path"
        assert page.evaluate(upcoming) == change["names"]
        find(page, "Singapore")
        contacts = page.get_by_label("Contacts to come")
        expect(contacts).to_contain_text(re.compile(r"s-1-5in 5\d min"))


@pytest.mark.extended
def test_a_revoked_node_keeps_its_name(tmp_path: Path) -> None:
    operator = "--operator", str(tmp_path / "operator")
    trust = "--trust", f"{operator[1]}/operator.toml"
    assert meshd("operator", "init", operator[1]).code == 0
    ours, theirs = homes = tmp_path / "ours", tmp_path / "theirs"
    for home in homes:
        node = meshd("id", home=home).out.strip()
        assert (
            meshd("operator", "sign", node, "--out", str(home / "node.cert"), *operator).code == 0
        )
    with daemon(ours, *trust) as address, daemon(theirs, *trust, "--name", "stolen"):
        client = client_of(address)
        assert (
            meshd("connect", meshd("id", "--address", home=theirs).out.strip(), home=ours).code == 0
        )
        until(lambda: "stolen" in client.get("/v1/scene").text, 60)
        assert meshd("operator", "revoke", node, *operator, home=ours).code == 0
        until(lambda: "certificate-revoked" in client.get("/v1/scene").text, 60)
        scene = client.get("/v1/scene")
        assert node not in scene.text
        assert scene.json()["events"][0]["text"] == f"stolen {node[-6:]}"
