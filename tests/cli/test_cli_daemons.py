"""Tests the output and errors of commands that talk to real daemons."""

import json
import signal
import stat
import subprocess
from pathlib import Path

import pytest

from meshd.host.adapters.identity import load_or_create
from tests import patience
from tests.cli.conftest import MESHD, Homes, meshd
from tests.cli.refused_commands import assert_refused

STRANGER = "12D3KooWAsYgiwNUWonytyTWzQ7DCJKrM3AqqYmVQzjABv6TTUrN"
"""A valid node id that belongs to none of the test daemons."""


# --- one daemon -------------------------------------------------------------------------------


def test_a_detached_daemon_prints_its_identity(daemons: Homes) -> None:
    facts = daemons.facts["dave"]
    assert facts["name"] == "dave"
    assert facts["addresses"][0].endswith("/p2p/" + facts["id"])
    assert stat.S_IMODE(daemons["dave"].stat().st_mode) == 0o700
    assert stat.S_IMODE((daemons["dave"] / "daemon.log").stat().st_mode) == 0o600
    assert (
        "connect with: meshd connect /ip4/127.0.0.1/tcp/"
        in (daemons["dave"] / "daemon.log").read_text()
    )


def test_id_prints_the_address_for_connect(daemons: Homes) -> None:
    run = meshd("id", home=daemons["dave"])
    assert run.out.splitlines() == [daemons.id("dave"), daemons.address("dave")]


def test_id_of_a_home_without_a_daemon_is_that_of_its_key(tmp_path: Path) -> None:
    known = load_or_create(tmp_path / "identity.key").node_id
    assert meshd("id", home=tmp_path).out == f"{known}\n"
    assert_refused(meshd("id", "--address", home=tmp_path), 3, "no-daemon")


def test_id_before_the_first_start_makes_the_key(tmp_path: Path) -> None:
    run = meshd("id", home=tmp_path / "new")
    assert "made a new key" in run.err
    assert run.out == f"{load_or_create(tmp_path / 'new/identity.key').node_id}\n"


@pytest.mark.long
def test_second_daemon_of_a_home_is_refused_naming_the_first(daemons: Homes) -> None:
    pid = daemons.facts["dave"]["pid"]
    run = meshd("up", home=daemons["dave"])
    assert_refused(run, 1, "home-in-use")
    assert f"process {pid}" in run.err
    detached = meshd("up", "--detach", "--json", home=daemons["dave"])
    assert detached.code == 1
    assert detached.json["error"]["code"] == "home-in-use"
    assert f"process {pid}" in detached.err


def test_status_of_a_lone_daemon(daemons: Homes) -> None:
    answer = meshd("status", "--json", home=daemons["dave"]).json
    assert answer["peers"] == 0
    assert answer["plan"] is None
    assert answer["store"] == "ok"
    assert answer["mission_time"].endswith("Z")
    text = meshd("status", home=daemons["dave"])
    assert "dave" in text.out
    assert "none: no constellation or catalog is configured" in text.out


@pytest.mark.long
@pytest.mark.extended
def test_a_foreground_daemon_prints_its_address_and_stops_on_ctrl_c(tmp_path: Path) -> None:
    process = subprocess.Popen(
        [*MESHD, "up", "--home", str(tmp_path / "home")],
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stderr is not None
    lines = [process.stderr.readline() for _ in range(4)]
    assert lines[3].startswith("connect with: meshd connect /ip4/127.0.0.1/tcp/")
    process.send_signal(signal.SIGINT)
    out, err = patience.communicate(process, 20)
    assert (process.returncode, out) == (0, "")
    assert "stopping" in err
    assert not (tmp_path / "home" / "api.sock").exists()
    assert_refused(meshd("down", home=tmp_path / "home"), 3, "no-daemon")


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "exit_code", "code"),
    [
        (("--satellite", "iridium-1-1"), 2, "bad-config"),
        (("--accept-jobs", "maybe"), 2, "bad-config"),
        (("--speed", "0"), 2, "bad-config"),
        (("--constellation", "iridum"), 4, "unknown-constellation"),
        (("--constellation", "iridium", "--satellite", "iridium-9-9"), 4, "unknown-site"),
        (("--listen", "/ip4/192.0.2.1/tcp/0"), 1, "cannot-listen"),
        (("--epoch", "yesterday"), 2, "bad-time"),
    ],
)
def test_a_daemon_that_cannot_start_gives_the_reason(
    tmp_path: Path, flags: tuple[str, ...], exit_code: int, code: str
) -> None:
    run = meshd("up", *flags, home=tmp_path / "home")
    assert (run.code, run.out) == (exit_code, "")
    assert run.err.splitlines()[-1].endswith(f"[{code}]")
    assert "Traceback" not in run.err


def test_without_a_daemon_commands_explain_how_to_start_one(tmp_path: Path) -> None:
    run = meshd("status", home=tmp_path)
    assert_refused(run, 3, "no-daemon")
    assert f"meshd up --detach --home {tmp_path}" in run.err
    ping = meshd("ping", "bob", "--json", home=tmp_path)
    assert ping.code == 3
    assert ping.json["error"]["code"] == "no-daemon"


@pytest.mark.long
def test_interrupted_client_exits_130(daemons: Homes, tmp_path: Path) -> None:
    process = subprocess.Popen(
        [*MESHD, "ping", "dave", "-i", "30", "--home", str(daemons["dave"])],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert "0 hops: dave" in process.stdout.readline()
    process.send_signal(signal.SIGINT)
    assert process.wait(timeout=patience.HUNG_S) == 130


# --- the mesh ---------------------------------------------------------------------------------


@pytest.mark.long
def test_peers_are_those_one_link_away(mesh: Homes) -> None:
    rows = meshd("peers", "--json", home=mesh["bob"]).json
    assert [row["name"] for row in rows] == ["alice", "carol"]
    assert all(row["kind"] == "standing" and row["ready"] for row in rows)
    assert all(row["direction"] == "in" and row["sent_bytes"] > 0 for row in rows)
    lines = meshd("peers", home=mesh["bob"]).out.splitlines()
    assert lines[0].split()[:4] == ["NAME", "STATE", "LINK", "WAY"]
    assert lines[1].split()[:4] == ["alice", "alive", "standing", "in"]


def test_nodes_are_the_whole_mesh_with_load(mesh: Homes) -> None:
    rows = {row["name"]: row for row in meshd("nodes", "--json", home=mesh["alice"]).json}
    assert set(rows) == {"alice", "bob", "carol"}
    assert rows["alice"]["me"]
    assert rows["alice"]["slots"] == 2
    assert rows["carol"]["delay_ms"] > rows["bob"]["delay_ms"] > 0
    assert rows["carol"]["kinds"] == ["onnx", "wasm", "command"]


def test_the_table_has_the_next_hop_to_every_node(mesh: Homes) -> None:
    answer = meshd("table", "--json", home=mesh["alice"]).json
    rows = {row["to"]: row for row in answer["entries"]}
    assert (answer["name"], set(rows), answer["unreachable"]) == ("alice", {"bob", "carol"}, [])
    assert (rows["carol"]["next"], rows["carol"]["hops"], rows["carol"]["hold_ms"]) == ("bob", 2, 0)
    assert rows["carol"]["one_way_ms"] > rows["bob"]["one_way_ms"] > 0
    assert rows["carol"]["hold_until"] == answer["at"] < rows["carol"]["arrive"]
    lines = meshd("table", home=mesh["bob"]).out.splitlines()
    assert lines[0].split() == ["TO", "NEXT", "HOLD", "ONE", "WAY", "HOPS"]
    assert [line.split()[:3] for line in lines[1:]] == [
        ["alice", "alice", "-"],
        ["carol", "carol", "-"],
    ]


@pytest.mark.long
def test_ping_measures_beside_the_prediction(mesh: Homes) -> None:
    run = meshd("ping", "CAROL", "--count", "2", "--interval", "0.05", "--json", home=mesh["alice"])
    answer = run.json
    assert (answer["sent"], answer["received"]) == (2, 2)
    for row in answer["pings"]:
        assert row["path"] == ["alice", "bob", "carol"]
        assert row["hops"] == 2
        assert row["predicted_rtt_ms"] > 0
        assert row["measured_rtt_ms"] > 0
    text = meshd("ping", mesh.id("carol")[-8:], "--count", "1", home=mesh["alice"])
    assert "2 hops: alice > bob > carol" in text.out


def test_trace_shows_the_path_of_the_answer(mesh: Homes) -> None:
    answer = meshd("trace", "carol", "--json", home=mesh["alice"]).json
    assert answer["direction"] == "back"
    assert [hop["name"] for hop in answer["hops"]] == ["carol", "bob", "alice"]
    measured = [hop["measured_ms"] for hop in answer["hops"]]
    assert measured == sorted(measured)
    assert measured[0] == 0 < measured[-1] < answer["measured_rtt_ms"]


def test_route_between_members(mesh: Homes) -> None:
    answer = meshd("route", "carol", "alice", "--json", home=mesh["bob"]).json
    assert answer["path"] == ["carol", "bob", "alice"]
    assert (answer["from"], answer["to"], answer["hops"]) == ("carol", "alice", 2)
    assert 0 < answer["one_way_ms"] < answer["rtt_ms"]
    assert {"at", "valid_until"} <= set(answer)


@pytest.mark.parametrize("command", ["ping", "trace", "disconnect"])
def test_an_unknown_name_gets_the_nearest_as_a_suggestion(mesh: Homes, command: str) -> None:
    run = meshd(command, "carl", home=mesh["alice"])
    assert_refused(run, 4, "unknown-node")
    assert "did you mean carol?" in run.err


def test_no_route_to_a_node_that_was_never_linked(mesh: Homes) -> None:
    assert_refused(meshd("route", "alice", "dave", home=mesh["alice"]), 4, "unknown-node")
    assert_refused(meshd("links", home=mesh["alice"]), 4, "no-site")


@pytest.mark.parametrize(
    ("address", "exit_code", "code"),
    [
        ("nonsense", 2, "bad-address"),
        ("/ip4/127.0.0.1/udp/4001/p2p/" + STRANGER, 2, "bad-address"),
        ("/ip4/127.0.0.1/tcp/4001", 2, "address-without-id"),
        ("/ip4/127.0.0.1/tcp/1/p2p/" + STRANGER, 1, "dial-refused"),
    ],
)
def test_bad_addresses_are_explained(
    daemons: Homes, address: str, exit_code: int, code: str
) -> None:
    assert_refused(meshd("connect", address, home=daemons["dave"]), exit_code, code)


@pytest.mark.long
def test_an_address_with_a_wrong_id_is_refused_and_not_stored(daemons: Homes) -> None:
    address = daemons.address("bob").replace(daemons.id("bob"), STRANGER)
    assert_refused(meshd("connect", address, home=daemons["dave"]), 1, "id-mismatch")
    assert meshd("peers", "--json", home=daemons["dave"]).json == []
    own = meshd("connect", daemons.address("dave"), home=daemons["dave"])
    assert_refused(own, 2, "own-address")


@pytest.mark.long
def test_connect_then_disconnect(mesh: Homes, tmp_path: Path) -> None:
    home = tmp_path / "erin"
    assert meshd("up", "-d", "--name", "erin", home=home).code == 0
    try:
        connection = meshd("connect", mesh.address("alice"), "--json", home=home).json
        assert connection["name"] == "alice"
        assert connection["delay_ms"] > 0
        disconnection = meshd("disconnect", "alice", "--json", home=home).json
        assert (disconnection["was_linked"], disconnection["linked"]) == (True, False)
        assert meshd("peers", home=home).out == ""
    finally:
        run = meshd("down", "--json", home=home)
    assert run.json["stopped"] is True
    assert_refused(meshd("status", home=home), 3, "no-daemon")
    assert not (home / "api.sock").exists()


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "status",
        "id",
        "peers",
        "nodes",
        "table",
        "job ls",
        "route alice bob",
        "ping bob -c 1",
        "trace bob",
    ],
)
def test_json_is_data_alone(mesh: Homes, command: str) -> None:
    run = meshd(*command.split(), "--json", home=mesh["alice"])
    assert run.code == 0, run.err
    assert isinstance(json.loads(run.out), dict | list)
    assert run.out.count("\n") == 1
    assert run.err == ""


def assert_same_routes_offline(home: Path, sky: tuple[str, ...]) -> None:
    """Assert that the daemon's routes equal those computed offline with the options `sky`."""
    ends = ("route", "London", "Sydney", "--at", "2026-01-01T01:00:00Z")
    for options in (
        ("--timeline", "20m"),
        ("--timeline", "3m", "--step", "1s", "--by", "stable", "--stay", "5"),
        ("--paths", "2", "--disjoint", "links", "--explain"),
        ("--by", "energy"),
    ):
        run = meshd(*ends, *options, "--json", home=home)
        assert run.code == 0, run.err
        online = run.json
        offline = meshd(*ends, *options, *sky, "--json").json
        for answer in (online, offline):  # The daemon's plan and contacts start earlier.
            answer.get("explain", {}).pop("contacts", None)
            answer.get("explain", {}).pop("ends", None)
        assert online.pop("without_node"), options  # No satellite has a daemon here.
        assert online == {key: offline[key] for key in online}, options
    assert "ends first" in meshd(*ends, "--explain", home=home).out
    refused = meshd(*ends, "--timeline", "32d", home=home)
    assert_refused(refused, 2, "bad-duration")


def test_standing_links_have_no_timeline(mesh: Homes) -> None:
    refused = meshd("route", "carol", "alice", "--timeline", "1h", home=mesh["bob"])
    assert_refused(refused, 4, "no-plan")
    assert "no sky to predict from" in refused.err


@pytest.mark.long
@pytest.mark.extended
def test_a_daemon_with_a_sky_resolves_names_of_satellites(tmp_path: Path) -> None:
    home = tmp_path / "sky"
    sky = ("--constellation", "iridium", "--stations", "London,Sydney", "--city", "London")
    up = meshd("up", "-d", *sky, "--epoch", "2026-01-01T00:58:00Z", "--slots", "0", home=home)
    assert up.code == 0, up.err
    try:
        status = meshd("status", "--json", home=home).json
        assert (status["site"], status["plan"]["sites"]) == ("London", 68)
        links = meshd("links", "--json", home=home).json
        assert links["node"] == "London"
        assert {row["peer"].split("-")[0] for row in links["links"]} == {"iridium"}
        assert all(row["up"] is False for row in links["links"])
        route = meshd("route", "London", "Sydney", "--json", home=home).json
        assert route["basis"] == "plan"
        assert (route["path"][0], route["path"][-1]) == ("London", "Sydney")
        later = meshd("route", "London", "Sydney", "--at", "+3h", "--json", home=home).json
        assert later["at"].startswith("2026-01-01T03:58")
        assert_same_routes_offline(home, sky[:2])
        assert meshd("elements", "--json", home=home).json["versions"] == []
        tle = "sim/experiments/oneweb-2025-09-23.tle"
        assert_refused(
            meshd("elements", tle, "--publish", home=home), 2, "bad-elements"
        )  # a Walker shell has no elements
        assert_refused(meshd("elements", "new.tle", home=home), 2, "usage")
        absent = meshd("ping", "iridium-1-1", home=home)
        assert_refused(absent, 4, "unknown-node")
        assert "no node there is known yet" in absent.err
        assert_refused(meshd("links", "--for", "2 parsecs", home=home), 2, "bad-duration")
    finally:
        assert meshd("down", home=home).code == 0
