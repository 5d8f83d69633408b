"""The kinds of seeds among which the search for a planted bug runs.

A bug in a rare feature would otherwise use up its search on seeds that cannot show it.
"""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from sim.fuzz.chains import CHAIN_SEEDS
from sim.fuzz.cluster import BACKFILLS_FIRST_SEED, CLUSTER_FIRST_SEED
from sim.fuzz.generator import generate_scenario, select_seeds
from sim.fuzz.packs import PACK_SEEDS
from sim.fuzz.removals import REMOVALS_FIRST_SEED
from sim.fuzz.restores import RESTORES_FIRST_SEED
from sim.fuzz.servers import SERVER_SEEDS
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED
from sim.scenario.actions import (
    Cut,
    MapCalls,
    Outage,
    Pause,
    Remove,
    Revoke,
    Serve,
    Slow,
    Starve,
    StopModel,
    Swallow,
)
from sim.scenario.schema import Scenario


@dataclass(frozen=True, slots=True)
class SeedKind:
    """A selection of the swarm's seeds. The flags are those of `meshsim swarm`."""

    first: int = 0
    passes: bool = False
    truth: bool = False
    overload: bool = False
    versions: bool = False
    action: type | None = None
    """The kind of action that the scenario's timeline must have."""
    has: Callable[[Scenario], bool] | None = None
    """A further condition on the scenario."""

    def seeds(self, offset: int, count: int) -> Iterator[int]:
        """Yield `count` seeds of this kind, from `offset` after its first seed on."""
        return itertools.islice(filter(self._is_suitable, self._flagged(offset)), count)

    def _flagged(self, offset: int) -> Iterator[int]:
        seed = self.first + offset
        while True:
            [seed] = select_seeds(
                seed,
                1,
                passes=self.passes,
                truth=self.truth,
                overload=self.overload,
                versions=self.versions,
            )
            yield seed
            seed += 1

    def _is_suitable(self, seed: int) -> bool:
        if self.has and not self.has(generate_scenario(seed).scenario):
            return False
        if self.action is None:
            return True
        return self.action in map(type, generate_scenario(seed).scenario.timeline)


def _may_reorder_letters(scenario: Scenario) -> bool:
    is_lossy = scenario.link.loss > 0 and scenario.link.lost_frames == "dropped"
    return is_lossy and any(flow.stream for flow in scenario.letters)


def _pauses_after_isolation(scenario: Scenario) -> bool:
    return len(scenario.jobs) == 1 and list(map(type, scenario.timeline)) == [Outage, Pause]


def _has_job(name: str) -> Callable[[Scenario], bool]:
    """Return a test for one of the generator's aimed sequences, by the name of its job."""
    return lambda scenario: any(job.name == name for job in scenario.jobs)


def _slows_nodes(scenario: Scenario) -> bool:
    return Slow in map(type, scenario.timeline)


ABSENT_GUARDIANS = SeedKind(has=_has_job("second"))
ANY_SEEDS = SeedKind()
BACKFILLS = SeedKind(first=BACKFILLS_FIRST_SEED, has=_has_job("wide"))
BLACK_HOLES = SeedKind(action=Swallow)
CHAINS = SeedKind(first=CHAIN_SEEDS.start)
CLUSTERS = SeedKind(first=CLUSTER_FIRST_SEED)
DISMISSED_GUARDIANS = SeedKind(has=_has_job("promoted"))
EXECUTORS = SeedKind(action=MapCalls)
EXPIRED_CERTIFICATES = SeedKind(has=lambda scenario: "expired word" in scenario.method)
FLEETS = SeedKind(passes=True)
IMPOSTORS = SeedKind(has=lambda scenario: "forged packet" in scenario.method)
LOSSY_STREAMS = SeedKind(has=_may_reorder_letters)
MISSED_PASSES = SeedKind(passes=True, action=Cut)
OVERLOADS = SeedKind(overload=True)
PACKS = SeedKind(first=PACK_SEEDS.start)
PAUSED_SUCCESSORS = SeedKind(first=CHAIN_SEEDS.start, has=_pauses_after_isolation)
REMOVALS = SeedKind(first=REMOVALS_FIRST_SEED, action=Remove)
RESTORES = SeedKind(first=RESTORES_FIRST_SEED)
REVOCATIONS = SeedKind(action=Revoke)
SERVERS = SeedKind(first=SERVER_SEEDS.start)
SERVICES = SeedKind(action=Serve)
SHORTAGES = SeedKind(action=Starve)
SLOWED_SERVICES = SeedKind(action=Serve, has=_slows_nodes)
STOPPED_MODELS = SeedKind(action=StopModel)
UNATTENDED = SeedKind(first=UNATTENDED_FIRST_SEED)
VERSIONS = SeedKind(versions=True)
WRONG_PASSES = SeedKind(passes=True, truth=True)
WRONG_PLANS = SeedKind(truth=True)
