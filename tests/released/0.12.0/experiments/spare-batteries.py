"""Question: how much battery wear can a placement rule avoid, and how much work does that cost?

Method: 6 small satellites in one plane fly for an hour at an equinox, when a third of them are in
the Earth's shadow. Tasks of 5 minutes arrive at random satellites, and are due after 15 minutes.
They ask for the share `load` of all slots. The rule in `rules/spare_batteries.py` queues a task in
sunlight as long as it meets its deadline, and refuses it rather than drain a low battery. Wear is
counted in equivalent full cycles. To compare the rule with the built-in placement, sweep
parameters.load=0.4,0.8,1.2 and node.placement=meshd,rules/spare_batteries.py:place, and draw
battery_cycles_mean and work_done_share with `meshsim figure`.

Expectation: both placements do at least 95% of the work, and keep every battery above its floor. At
a load of 0.8 the rule causes less than half of the wear, because it lets results arrive later. At a
low load they are alike, since the built-in placement prefers sunlight too.
"""

from random import Random
from statistics import fmean

from sim.experiment import ExperimentMesh

TASK_S = 300
"""Run time of a task, in seconds."""

DEADLINE_S = 900
"""Time from the arrival of a task until it is due, in seconds."""

SCENARIO = {
    "constellation": "D:1400:53:6/1/0",
    "epoch": "2026-03-20T12:00:00Z",
    "duration": "1h",
    "invariants": False,
    "sample_every": "60s",
    "parameters": {"load": 0.8},
    "node": {
        "placement": "rules/spare_batteries.py:place",
        "slots": 1,
        "start_charge": 0.9,
        "craft": {
            "array_w": 36,
            "bus_w": 2,
            "work_w": 20,
            "battery_wh": 10,
            "radiator_m2": 0.12,
            "heat_capacity_j_k": 4000,
            "floor": 0.3,
        },
    },
    "expect": {"work_done_share_min": 0.95, "charge_share_least_min": 0.3},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


async def experiment(mesh: ExperimentMesh) -> None:
    rng = Random(mesh.seed)
    rate_hz = mesh.parameters["load"] * len(mesh.names) / TASK_S
    jobs = []
    charges = []
    at_s = 5.0
    while (at_s := at_s + rng.expovariate(rate_hz)) < mesh.duration_s - DEADLINE_S:
        await mesh.run_until(at_s)
        home = rng.choice(mesh.names)
        times = {"estimate_s": TASK_S, "deadline_s": DEADLINE_S}
        jobs.append(await mesh.submit(home, home, shards=1, guardians=1, **times))
        states = await mesh.states()
        charges.append((at_s, [state.charge or 0.0 for state in states.values()]))
    await mesh.run_until(mesh.duration_s)
    done = [(await mesh.job(name)).status == "completed" for name in jobs]
    mesh.measure("work_done_share", fmean(done) if done else None)
    mesh.plot("State of charge", "mean", [(at, fmean(each)) for at, each in charges])
    mesh.plot("State of charge", "lowest", [(at, min(each)) for at, each in charges])
