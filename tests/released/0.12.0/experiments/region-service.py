"""Question: how long is a service over London interrupted when its satellite leaves or fails?

Method: the 66 satellites of an Iridium-like constellation and London each run a daemon. London
controls a service that runs one turn every 30 s. Each turn computes a new state from the previous
one, on the satellite that will stay longest within 2,300 km. After half an hour the serving
satellite is killed without warning.

Expectation: the successor has already run a standby copy of a turn, so a handover needs only an
offer and a fetch of the state. That takes a few light times, under 100 ms. A failure interrupts the
service until the lease expires, which takes at most 6 s, and loses no completed state.
"""

import msgspec

from meshd.core import BlobStored, ServiceWanted
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.world import World

SCENARIO = {
    "constellation": "iridium",
    "stations": ["London"],
    "duration": "1h",
    "sample_every": "10m",
    "node": {"roster": "all"},
    "expect": {
        "hand_overs_min": 5,
        "gap_max_ms_max": 100,
        "gap_of_loss_s_max": 15,
        "turns_min": 115,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    world.run_for(10 * SECOND)
    home = world.host("London")
    model = home.blobs.put(b"what a turn runs")
    region = PlacementSpec(region=RegionSpec(51.5, -0.1, 2_300.0))
    turn = JobSpec("count", "onnx", (ShardSpec(),), model=model, placement=region)
    world.inject(home, BlobStored(model, 16))
    world.inject(home, ServiceWanted("count", msgspec.msgpack.encode(turn), 30 * SECOND))
    world.run_for(30 * MINUTE)
    (service,) = world.node("London").services.view()
    while service.row.job is None:  # Wait until a turn is in progress.
        world.run_for(100 * MILLISECOND)
    serving = service.row.node
    assert serving is not None
    world.kill(world.name_of(serving))
    world.run_for(29 * MINUTE)
    planned = [one.gap_ns for one in service.tenures if one.why == "left"]
    lost = [one.gap_ns for one in service.tenures if one.why not in ("left", "begun")]
    return {
        "turns": service.row.turn,
        "hand_overs": len(planned),
        "gap_median_ms": sorted(planned)[len(planned) // 2] / MILLISECOND,
        "gap_max_ms": max(planned) / MILLISECOND,
        "losses": len(lost),
        "gap_of_loss_s": max(lost, default=0) / SECOND,
    }
