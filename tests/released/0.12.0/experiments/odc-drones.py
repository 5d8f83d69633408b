"""Question: how near is the satellite that serves a drone, and what does a smaller radius buy?

Method: ten drones fly 3 km high within 30° of the equator. Each is a fixed station, because its
satellite moves over 250 times as fast. Each serves a model over itself twice, with a small and a
large radius, and sends a frame a second to both. After 110 s, the satellite that serves the
first drone within the small radius is destroyed. Drones link only to satellites at least 45° above
the horizon, which include all within either radius.

Expectation: no frame is lost, and every drone has a handover with each radius. Light needs 2d / c
to a satellite at the distance d and back. Without the model's time, the median round trip is within
1.2 times that. A satellite at h = 550 km is typically half a radius r away along the ground, so d
is about √(h² + r²/4): 3.7 ms for 200 km, and 3.9 ms for 400 km. At 6.6 km/s over the ground, it
crosses these circles in at most 61 s and 121 s.
"""

from itertools import pairwise, product
from statistics import median

from sim.experiment import ExperimentMesh

DRONES = (
    *("-1.3,36.8", "9.1,7.4", "-22.6,17.1", "21.5,57.0", "13.0,77.6"),
    *("0.5,114.0", "-20.7,140.5", "19.4,-99.1", "-3.1,-60.0", "-17.8,-63.2"),
)
"""The latitude and longitude of each drone. The first is over Nairobi."""

SCENARIO = {
    "constellation": "spacex-odc",
    "epoch": "2026-07-01T12:00:00Z",
    "stations": [f"drone-{number}={point},3000" for number, point in enumerate(DRONES, 1)],
    "duration": "135s",
    "invariants": False,
    "link": {"isl": "lattice", "min_elevation_deg": 45},
    "node": {"whole": "reached"},
    "parameters": {"small_km": 200, "large_km": 400, "loss_s": 110},
    "expect": {
        "frames_lost": 0,
        "small_handovers_least_min": 1,
        "large_handovers_least_min": 1,
        "small_light_ratio_max": 1.2,
        "large_light_ratio_max": 1.2,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""

COMPUTE_MS = 10
"""Time that the model takes for one frame."""

MARGIN_S = 5
"""Time before the first frame, in which the models load, and after the last."""

LIGHT_MS_PER_KM = 2 / 299.792458
"""Round-trip time of light for each kilometre of distance."""


async def experiment(mesh: ExperimentMesh) -> None:
    start = mesh.now
    drones = mesh.stations
    seconds = range(MARGIN_S, int(mesh.duration_s) - MARGIN_S)
    for size, drone in product(("small", "large"), drones):
        name = f"{size}-{drone}"
        keys = {"radius_km": mesh.parameters[f"{size}_km"], "compute": f"{COMPUTE_MS}ms"}
        await mesh.do("serve-model", source=drone, name=name, over=[drone], **keys)
        await mesh.do("infer", source=drone, model=name, count=len(seconds), rate_hz=1, at=MARGIN_S)

    loss_s = mesh.parameters["loss_s"]
    nearest = []
    for second in sorted({*seconds[::10], loss_s}):
        await mesh.run_until(second)
        nearest.append((second, median([await _nearest_ms(mesh, drone) for drone in drones])))
        if second == loss_s:
            await _destroy_satellite_of(mesh, f"small-{drones[0]}")
    await mesh.run_until(mesh.duration_s)

    for size in ("small", "large"):
        await _report(mesh, size, start)
    mesh.plot("Median round trip, ms", "light to the nearest linked satellite", nearest, "bound")
    mesh.measure("nearest_ms", median(light_ms for _, light_ms in nearest))
    answered = sum(bool(each.node and not each.code) for each in await mesh.requests())
    mesh.measure("frames_lost", 2 * len(drones) * len(seconds) - answered)


async def _nearest_ms(mesh: ExperimentMesh, drone: str) -> float:
    """Return the round trip of light to the nearest of the satellites that a drone can link to."""
    links = (await mesh.state(drone)).links
    return LIGHT_MS_PER_KM * min(mesh.distance_km(drone, link.peer) for link in links)


async def _destroy_satellite_of(mesh: ExperimentMesh, model: str) -> None:
    *_, latest = (each for each in await mesh.requests() if each.model == model and each.node)
    await mesh.do("destroy", nodes=latest.node)
    mesh.mark("a serving satellite is destroyed")


async def _report(mesh: ExperimentMesh, size: str, start: int) -> None:
    """Measure and plot the round trips, without the model's time, and the handovers of a radius."""
    trips_ms: dict[float, list[float]] = {}
    satellites: dict[str, list[str]] = {}
    ratios = []
    for frame in await mesh.requests():
        if frame.model.startswith(size) and frame.ended_at and not frame.code:
            second = (frame.sent_at - start) / 1e9
            trip_ms = (frame.ended_at - frame.sent_at) / 1e6 - COMPUTE_MS
            light_ms = LIGHT_MS_PER_KM * mesh.distance_km(frame.source, frame.node, at_s=second)
            trips_ms.setdefault(second, []).append(trip_ms)
            satellites.setdefault(frame.source, []).append(frame.node)
            ratios.append(trip_ms / light_ms)
    handovers = [sum(a != b for a, b in pairwise(nodes)) for nodes in satellites.values()]
    mesh.measure(f"{size}_round_trip_ms", median(ms for each in trips_ms.values() for ms in each))
    mesh.measure(f"{size}_light_ratio", median(ratios))
    mesh.measure(f"{size}_handovers", sum(handovers))
    mesh.measure(f"{size}_handovers_least", min(handovers))
    label = f"radius {mesh.parameters[f'{size}_km']:g} km"
    mesh.plot("Median round trip, ms", label, ((at, median(ms)) for at, ms in trips_ms.items()))
    mesh.plot("Slowest round trip, ms", label, ((at, max(ms)) for at, ms in trips_ms.items()))
