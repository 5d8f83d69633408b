"""The training demo, which runs DiLoCo on 16 satellites and kills one of them halfway through."""

from collections.abc import Callable
from functools import partial

import msgspec
import networkx as nx
import trio

from meshd.client import Mesh
from meshd.demo.constellation import EPOCH, Tell, running_fleet
from meshd.demo.fleet import DaemonFleet
from meshd.demo.measurements import FleetProbe
from meshd.examples.diloco import RoundReport, Trainer, TrainingState, load_part
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan
from protocols.types import MINUTE

CITY = "London"
"""The ground station at which the training script runs."""

SATELLITES = 16
"""Number of satellites in the training demo, each with one worker."""

ROUNDS = 20
"""Number of rounds of training. A satellite is killed after half of them."""

DEADLINE_S = 2.0
"""Time for which a round waits for more workers than its quorum, which is three quarters."""

LASTS_NS = 2 * MINUTE
"""Time for which the links between the chosen satellites must stay up."""

STARTING_S = 300.0
"""Timeout for all workers to start."""


class TrainingFacts(msgspec.Struct, frozen=True):
    """The measurements from one run of the training demo."""

    satellites: int
    killed: str
    rounds: list[RoundReport]


async def training_demo(tell: Tell) -> TrainingFacts:
    """Run the training demo, reporting each round through `tell`.

    Raises:
        MeshError: If the links do not come up, or a round has no quorum.
    """
    config = Config(
        constellation="iridium",
        stations=(CITY,),
        epoch=EPOCH,
        emulate_light=True,
        slots=1,
        allow_command=True,
    )
    async with running_fleet(config, tell, _nearest_sites, SATELLITES) as fleet:
        probe = FleetProbe(fleet)
        await probe.wait_linked(tell)
        farthest = _nearest_sites(probe.plan)[-1]  # no other satellite depends on it for its route

        def kill() -> None:
            trio.from_thread.run_sync(fleet.kill, farthest)
            tell(f"killed {farthest}")

        train = partial(_train, fleet, kill, tell)
        rounds = await trio.to_thread.run_sync(train, abandon_on_cancel=True)  # type: ignore[call-arg]
    return TrainingFacts(SATELLITES, farthest, rounds)


def _nearest_sites(plan: ContactPlan) -> list[str]:
    """Return the ground station and the satellites that are the fewest hops from it, in order.

    Only links that outlast the demo count, since the other satellites have no daemon to relay.
    """
    start = parse_instant(EPOCH)
    links = nx.Graph(sorted(set(plan.open_at(start)) & set(plan.open_at(start + LASTS_NS))))
    nearest = list(nx.bfs_tree(links, plan.index_of(CITY)))[: SATELLITES + 1]
    return [plan.names[site] for site in nearest]


def _train(fleet: DaemonFleet, kill: Callable[[], None], tell: Tell) -> list[RoundReport]:
    """Do what a user's training script does. This blocks, so it runs in a thread."""
    reports = []
    mesh = Mesh(fleet.home(CITY))
    pool = mesh.executor(SATELLITES, initializer=load_part, initargs=[SATELLITES], wait_s=30)
    try:
        tell(f"starting {SATELLITES} workers, each with its own share of the images")
        pool.wait_for_workers(SATELLITES, STARTING_S)
        trainer = Trainer(pool, TrainingState.initial(), 3 * SATELLITES // 4, DEADLINE_S)
        for report in trainer.run(ROUNDS):
            reports.append(report)
            tell(str(report))
            if report.round == ROUNDS // 2:
                kill()
    finally:
        pool.terminate()
    return reports
