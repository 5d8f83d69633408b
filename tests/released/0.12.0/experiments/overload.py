"""Question: does a link stay useful when it is offered up to ten times what it can carry?

Method: three satellites form a line with lasers of 1 Mb/s, so there is no second path. For 40 s,
the first two send equal flows of datagrams to the third, which share the last link. Each datagram
has 12,500 bytes and a lifetime of 2 s. Together the flows offer `parameters.load` times the link's
rate. Meanwhile a job moves its files over the same links, and heartbeats are frames that must get
through too. To plot goodput against load, sweep `parameters.load=0.5,0.9,1.1,2,5,10`.

Expectation: the goodput follows the offered load up to the capacity, and stays above 90% of the
capacity beyond it. The relay does not crowd out the other source. No node is falsely declared dead,
and the job completes while the load lasts.
"""

from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job

SOURCES = ("s-1-1", "s-1-2")
"""The satellites that send datagrams. The second also relays those of the first."""

SINK = "s-1-3"
"""The satellite that receives the datagrams and the results of the job."""

CAPACITY_BPS = 1e6
"""The rate of each laser."""

SIZE_BYTES = 12_500
"""The payload of a datagram, which occupies a link for a tenth of a second."""

LIFETIME_NS = 2 * SECOND
"""Time after which a datagram is of no use."""

LOAD_S = 40
"""Time for which the sources send, in seconds."""

JOB = Submit(source=SOURCES[0], sink=SINK, shards=3, estimate_s=5.0, model_bytes=20_000)
"""The job that is submitted a quarter into the load, when the queues are full."""

SCENARIO = {
    "constellation": "D:550:53:12/1/0",
    "subset": {"satellites": [*SOURCES, SINK]},
    "duration": f"{LOAD_S + 10}s",
    "link": {"isl_rate_bps": CAPACITY_BPS},
    "node": {"roster": "all", "beats": "frames"},
    "parameters": {"load": 10.0},
    "expect": {
        "goodput_share_min": 0.9,
        "relayed_share_min": 0.4,
        "false_deaths": 0,
        "jobs_completed": 1,
        "job_s_worst_max": 0.75 * LOAD_S,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    """Offer the load, and count the datagrams that arrive while it lasts.

    `goodput_share` relates them to the smaller of load and capacity. `relayed_share` is the part of
    them that came from the first source, which is a half if the last link is shared fairly.
    """
    load = world.options.parameters["load"]
    capacity = CAPACITY_BPS * LOAD_S / (8 * SIZE_BYTES)  # in datagrams, without their headers
    if not 0.01 <= load <= 1_000:
        raise ValueError(f"parameters.load must be between 0.01 and 1,000, not {load}")
    count = round(load * capacity)
    world.run_for(5 * SECOND)
    begin = world.now
    for number in range(count):
        if number == count // 4:
            submit_job(world, JOB)
        world.send(SOURCES[number % 2], SINK, bytes(SIZE_BYTES), lifetime_ns=LIFETIME_NS)
        world.run_until(begin + (number + 1) * LOAD_S * SECOND // count)
    sources = [each.source for each in world.recorder.sent.values() if each.arrived_at]
    world.run_for(5 * SECOND)
    return {
        "goodput_share": len(sources) / min(count, capacity),
        "relayed_share": sources.count(SOURCES[0]) / max(1, len(sources)),
        "false_deaths": world.recorder.notes["node-gone"],
    }
