"""What `meshd top` and `meshd resident` show of nodes that are sick, gone or taken out."""

from typing import Any

from meshd.cli.resident_report import print_listing, print_summary
from meshd.cli.top import screen

STATUS = {"name": "a", "membership": {}, "mission_time": "", "uptime_s": 1, "links_missing": []}


def top(nodes: list[dict[str, Any]], residents: list[dict[str, Any]]) -> list[str]:
    now = {"status": STATUS, "nodes": nodes, "peers": [], "jobs": [], "residents": residents}
    return [" ".join(line.split()) for line in screen(now, now, 24)]


def copy(name: str, state: str, **fields: Any) -> dict[str, Any]:
    usual = {"code": "", "version": 1, "age_s": 5, "canary": False, "restarts": 0, "error": ""}
    usual["left_out"] = False
    return usual | {"node_name": name, "state": state, "sandbox": "", "problems": [], **fields}


def program(*nodes: dict[str, Any]) -> dict[str, Any]:
    names = {"name": "fire", "status": "degraded", "program": "fire:main", "origin_name": "a"}
    lists: dict[str, Any] = {"ports": [], "services": [], "missing": [], "nodes": list(nodes)}
    times = {"healthy_after_s": 1, "watchdog_s": None}
    return {**names, **lists, **times, "version": 2, "started_here": True}


def test_top_lists_a_node_with_a_full_disk_first_and_names_the_problem() -> None:
    idle = {"state": "alive", "delay_ms": 1, "running": 0, "queued": 0, "slots": 1, "me": False}
    sound = idle | {"name": "b", "node": "B", "problems": []}
    sick = idle | {"name": "c", "node": "C", "problems": [{"code": "disk-full", "age_s": 7_300}]}
    first = top([sound, sick], [])[3]
    assert first.startswith("c alive") and first.endswith("disk-full (2 h ago)")
    assert "PROBLEMS" not in top([sound], [])[2]


def test_top_wraps_a_long_warning_and_keeps_all_of_it() -> None:
    message = " ".join(["iridium-1-1"] * 12)
    status = STATUS | {"problems": [{"message": message}]}
    now = {"status": status, "nodes": [], "peers": [], "jobs": [], "residents": []}
    for width in (60, 200):
        lines = screen(now, now, 24, width)
        assert max(map(len, lines)) <= min(width, 100)
        assert f"warning: {message}" in " ".join(" ".join(lines).split())


def test_no_table_shows_a_program_as_simply_running_on_a_node_that_is_gone(capsys) -> None:
    retired = copy("b", "stopping", code="certificate-revoked", left_out=True)
    fire = program(retired, copy("c", "running"), copy("d", "running", code="holder-gone"))
    rows = [line.partition(" 1 ")[0] for line in top([], [fire])[-3:]]
    assert rows == ["fire d gone", "fire c running", "fire b taken out"]
    print_listing([fire])
    print_summary(fire)
    text = capsys.readouterr().out
    assert "1 taken out, 1 running, 1 gone" in text
    assert "running (gone)" in text and "stopping (taken out, revoked)" in text


def test_a_former_canary_is_not_said_to_be_safe_from_a_rejected_version(capsys) -> None:
    canary = copy("b", "rolled-back", canary=True)
    former = (copy("d", "store-full", held=True), copy("e", "held", held=True, version=2))
    print_summary(program(canary, copy("c", "held", held=True), *former))
    text = capsys.readouterr().out
    assert "\nc: will not get version 2" in text
    assert "d, e: may still try version 2" in text
