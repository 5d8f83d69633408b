"""The programs of the swarm's ledgers: own answers, bad requests, updates and late repeats.

They have a random stream of their own, so they change none of a scenario's faults or requests.
"""

from random import Random
from typing import get_args

from msgspec import UNSET
from msgspec.structs import replace

from meshd.scheduler.services.guarded.outcomes import PART_IDS, REQUEST_IDS_MAX
from sim.faults.registry import format_seconds
from sim.fuzz.ledgers import FAULTS_END_S, STARTED_S
from sim.scenario.actions import Action, AskServiceAction, Destroy, Serve, UpdateServiceAction, Wipe
from sim.scenario.actions.service_calls import ProgramFault
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario

BUSY_SHARE = 1 / 5
"""Probability that a service gets so many requests that only sealed parts have its first ids."""

UNGUARDED_SHARE = 1 / 4
"""Probability that a second service, without guardians, runs beside the first."""

BURSTS = 8
"""Number of bursts in which a busy service gets its further requests."""


def with_programs(rng: Random, scenario: Scenario) -> Scenario:
    """Add the calls of this module to a result of `ledger_scenario`."""
    serve, *actions = scenario.timeline
    assert isinstance(serve, Serve)
    asks = [each for each in actions if isinstance(each, AskServiceAction)]
    sources = sorted({each.source for each in asks})
    serve = replace(serve, answers=rng.random() < 0.6, turn_timeout_s=rng.choice((2.0, 4.0)))
    if rng.random() < BUSY_SHARE:
        serve = replace(serve, turns=130, every="1s", estimate_s=0.05, state_bytes=64)
        actions += _bursts(rng, sources)
    actions += _bad_requests(rng, asks, sources) + _updates(rng, asks, sources)
    losses = (each for each in actions if isinstance(each, Destroy | Wipe))
    homes = sorted(set(sources).difference(*(as_names(each.nodes) for each in losses)))
    if homes and rng.random() < UNGUARDED_SHARE:
        actions += _unguarded(rng, serve, rng.choice(homes), asks)
    if rng.random() < 0.5:  # An early update has to outlive most changes of leader.
        at = format_seconds(STARTED_S + rng.uniform(0, 3))
        actions.append(UpdateServiceAction(source=serve.source, at=at, answers=bool(serve.answers)))
    actions += _kills(rng, actions)
    return replace(scenario, timeline=(serve, *actions))


def _bad_requests(rng: Random, asks: list[AskServiceAction], sources: list[str]) -> list[Action]:
    """Generate requests that fail their turns, each among good ones, and repeats of their ids."""
    actions: list[Action] = []
    for number, ask in enumerate(rng.sample(asks, rng.randint(0, 4))):
        good = replace(ask, id="", count=rng.randint(1, 3), wait="30s")
        bad = replace(ask, id=ask.id and f"bad{number}", causes=rng.choice(get_args(ProgramFault)))
        again = replace(bad, source=rng.choice(sources), at=rng.choice(asks).at)
        actions += [good, bad, good, again]
    return actions


def _kills(rng: Random, actions: list[Action]) -> list[Action]:
    """Generate valid requests whose program is killed once, alone or in a batch with others."""
    asks = [each for each in actions if isinstance(each, AskServiceAction)]
    kills: list[Action] = []
    for number, ask in enumerate(rng.sample(asks, rng.choice((0, 0, 1, 3)))):
        at = rng.choice((ask.at, format_seconds(rng.uniform(STARTED_S, FAULTS_END_S))))
        request = ask.id and f"killed{number}"
        kills.append(replace(ask, id=request, at=at, count=UNSET, causes="kill", wait="30s"))
    return kills


def _updates(rng: Random, asks: list[AskServiceAction], sources: list[str]) -> list[Action]:
    """Generate updates that race with requests. A third of their programs fail the trial."""
    return [
        UpdateServiceAction(
            source=rng.choice(sources),
            name=ask.name,
            at=ask.at,
            wait=ask.wait,
            answers=rng.random() < 0.6,
            causes=rng.choice(get_args(ProgramFault)) if rng.random() < 1 / 3 else UNSET,
        )
        for ask in rng.choices(asks, k=rng.randint(0, 4))
    ]


def _bursts(rng: Random, sources: list[str]) -> list[Action]:
    """Generate more requests than keep their answers, and late repeats of some from each burst."""
    count = (REQUEST_IDS_MAX + PART_IDS) // BURSTS
    actions: list[Action] = []
    for number in range(BURSTS):
        at = format_seconds(rng.uniform(STARTED_S + 2, FAULTS_END_S - 20))
        burst = AskServiceAction(source=rng.choice(sources), id=f"b{number}", count=count, at=at)
        late = format_seconds(rng.uniform(FAULTS_END_S - 20, FAULTS_END_S + 15))
        actions += [burst, replace(burst, source=rng.choice(sources), count=2, at=late)]
    return actions


def _unguarded(rng: Random, like: Serve, home: str, asks: list[AskServiceAction]) -> list[Action]:
    """Generate a service without guardians, which takes requests only at `home` and without ids."""
    serve = replace(like, source=home, name="unguarded", guardians=1, turns=45, every="2s")
    own = [replace(ask, source=home, name=serve.name, id="") for ask in rng.sample(asks, 6)]
    sources = sorted({each.source for each in asks})
    return [serve, *own, *_bad_requests(rng, own, [home]), *_updates(rng, own, sources)]
