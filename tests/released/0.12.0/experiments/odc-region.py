"""Question: can 1,000 satellites over one continent run the shards of a job all at once?

Method: London submits 1,000 shards of 30 s to SpaceX's million satellites, which have one slot
each. The shards must run over Africa, or within 100 km of it. Every second, the satellites that
really run a shard are compared with those that are over the region.

Expectation: Africa is 6% of the Earth's surface, so about 60,000 satellites are over it. They move
210 km in 30 s, so nearly all stay for a whole shard. One wave therefore suffices, and the job takes
30 s plus a few seconds to find hosts and collect results. That is at most 1.5 times one shard,
whereas a second wave would make it twice. No shard runs outside the region.
"""

from sim.experiment import ExperimentMesh

REGION = "africa"
"""The continent over which the shards must run."""

SLOWDOWN_MAX = 1.5
"""Maximum time that the job may take, as a multiple of the run time of one shard."""

SCENARIO = {
    "constellation": "spacex-odc",
    "stations": ["London"],
    "epoch": "2026-07-01T12:00:00Z",
    "duration": "1s",
    "sample_every": "1h",
    "invariants": False,
    "link": {"isl": "lattice"},
    "node": {"whole": "reached"},
    "parameters": {"shards": 1_000, "shard_s": 30.0, "radius_km": 100.0},
    "expect": {"jobs_completed": 1, "satellites_outside": 0, "job_in_shards_max": SLOWDOWN_MAX},
}
"""The scenario that the experiment runs in. It lasts until the job has ended."""


async def experiment(mesh: ExperimentMesh) -> None:
    shards = int(mesh.parameters["shards"])
    shard_s = mesh.parameters["shard_s"]
    radius_km = mesh.parameters["radius_km"]
    city = mesh.stations[0]
    await mesh.run_for(1)
    mesh.measure("satellites_in_region", len(mesh.satellites_over(REGION, radius_km)))
    begin_s = mesh.now_s
    mesh.mark("submitted")
    name = await mesh.submit(
        city, city, shards=shards, estimate_s=shard_s, over=REGION, radius_km=radius_km
    )
    job = await mesh.job(name)
    running = [(begin_s, 0)]
    delivered = [(begin_s, 0)]
    outside: set[str] = set()
    while job.ended_at is None:  # At the latest, the job ends at its deadline.
        await mesh.run_for(1)
        job = await mesh.job(name)
        busy = [run.node for run in await mesh.shard_runs() if run.ended_at is None]
        outside |= set(busy).difference(mesh.satellites_over(REGION, radius_km, among=busy))
        running.append((mesh.now_s, len(busy)))
        delivered.append((mesh.now_s, job.delivered))

    runs = await mesh.shard_runs()
    mesh.claim(len(runs) >= shards, "a run of each shard was observed")
    mesh.measure("satellites_used", len({run.node for run in runs}))
    mesh.measure("satellites_outside", len(outside))
    mesh.measure("job_in_shards", (job.ended_at - job.submitted_at) / 1e9 / shard_s)
    end_s = begin_s + shard_s
    wave = [(begin_s, 0), (begin_s, shards), (end_s, shards), (end_s, 0)]
    mesh.plot("Shards that run", "simulated", running)
    mesh.plot("Shards that run", "one ideal wave", wave, "bound")
    mesh.plot(f"Results in {city}", "simulated", delivered)
    mesh.plot(f"Results in {city}", "one ideal wave", [(end_s, 0), (end_s, shards)], "bound")
