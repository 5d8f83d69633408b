"""Question: does a ledger in orbit survive the loss of all its stations and of its leader?

Method: a ledger with three guardians takes a turn each second on SpaceX's million satellites. Three
stations each send a transfer a second. All stations then go dark with transfers under way, and the
leading satellite is destroyed. When the stations return, every transfer is sent again with the same
id from every station, whether or not it was acknowledged.

Expectation: the last turn is at most 1 s old when the leader dies. Both other guardians must time
out, after 6 s plus 0.7 s for each of up to two ranks. The election, a turn of 0.1 s and the reading
take up to 0.6 s. So the ledger pauses for 6 to 9 s. Each acknowledged transfer is in it exactly
once, both before and after the repetition.
"""

from itertools import pairwise, product

from sim.experiment import ExperimentMesh

PAUSE_BY_HAND_S = 1 + 6 + 2 * 0.7 + 0.6
"""The longest pause that the calculation above allows."""

STEP_S = 0.25
"""Interval at which the number of committed turns is read."""

SCENARIO = {
    "constellation": "spacex-odc",
    "stations": ["Nairobi", "Singapore", "London"],
    "epoch": "2026-07-01T12:00:00Z",
    "duration": "50s",
    "invariants": False,
    "link": {"isl": "lattice"},
    "node": {"whole": "reached"},
    "parameters": {"rounds": 10},
    "expect": {
        "guardians_in_orbit_min": 3,
        "pause_s_min": 6,
        "pause_s_max": PAUSE_BY_HAND_S,
        "acknowledged_min": 3,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


async def experiment(mesh: ExperimentMesh) -> None:
    stations = mesh.stations
    turns: dict[float, float] = {}
    await mesh.run_for(2)
    await mesh.do("serve", source=stations[0], guardians=3, every=1, turns=10_000, estimate_s=0.1)
    await _watch(mesh, 4, turns)
    calls: dict[str, str] = {}
    for _ in range(int(mesh.parameters["rounds"])):
        shown = await mesh.do("show-service", source=stations[0])
        await _watch(mesh, 1, turns)
        for station in stations:
            transfer = f"transfer-{len(calls)}"
            calls[transfer] = await mesh.do("ask-service", source=station, id=transfer, wait=5)
    ledger = await mesh.answer(shown)
    mesh.measure("guardians_in_orbit", len(set(ledger.guardians) - set(stations)))

    await mesh.run_for(0.05)
    await mesh.outage(*stations, lasting=15)
    mesh.mark("all stations dark", lasting=15)
    await _watch(mesh, 2, turns)
    await mesh.do("destroy", nodes=ledger.leader)
    mesh.mark("leader destroyed")
    await _watch(mesh, 18, turns)

    acknowledged = [each for each, call in calls.items() if (await mesh.answer(call)).code == "ok"]
    mesh.measure("acknowledged", len(acknowledged))
    entries = await _entries(mesh, turns)
    is_kept = all(entries.count(each) == 1 for each in acknowledged)
    mesh.claim(is_kept, "each acknowledged transfer is there exactly once")
    repeats = [
        await mesh.do("ask-service", source=station, id=transfer, wait=3)
        for transfer, station in product(calls, stations)
    ]
    await _watch(mesh, 4, turns)
    codes = [(await mesh.answer(call)).code for call in repeats]
    mesh.measure("repeats_answered", codes.count("ok"))
    is_whole = sorted(await _entries(mesh, turns)) == sorted(calls)
    mesh.claim(is_whole, "after the repetition, every transfer is there exactly once")

    pauses = [(end, end - begin) for begin, end in pairwise((*turns.values(), mesh.now_s))]
    mesh.measure("pause_s", max(pause for _, pause in pauses))
    mesh.plot("Committed turns", "turns", [(at, turn) for turn, at in turns.items()], "dots")
    panel = "Time between turns (s)"
    mesh.plot(panel, "measured", pauses[:-1], "dots")
    mesh.plot(panel, "by hand", [(at, PAUSE_BY_HAND_S) for at in (0, mesh.now_s)], "bound")


async def _watch(mesh: ExperimentMesh, lasting_s: float, turns: dict[float, float]) -> None:
    """Let time pass, and record in `turns` when each number of turns was first seen."""
    for _ in range(round(lasting_s / STEP_S)):
        await mesh.run_for(STEP_S)
        if count := (await mesh.metrics())["service_turns"]:
            turns.setdefault(count, mesh.now_s)


async def _entries(mesh: ExperimentMesh, turns: dict[float, float]) -> tuple[str, ...]:
    """Return the transfers in the ledger, as the last station reads them."""
    call = await mesh.do("show-service", source=mesh.stations[-1])
    while (await mesh.answer(call)).code == "pending":
        await _watch(mesh, STEP_S, turns)
    return (await mesh.answer(call)).entries
