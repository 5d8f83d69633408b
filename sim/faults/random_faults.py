"""`RandomFaults`, which samples the swarm's faults for a limited period of a user's own run."""

import math
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from random import Random
from typing import Any, get_args

from msgspec.structs import fields, replace

from meshd.base.names import did_you_mean
from meshd.base.units import parse_offset
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant
from sim.engine.random_streams import random_stream
from sim.faults.registry import (
    FAULTS,
    NAMED_FAULTS,
    SHORTAGE_FAULTS,
    SHORTAGES_SHARE,
    SICK_DISK_FAULTS,
    SICK_DISKS_SHARE,
    FaultScope,
    format_seconds,
    sample_faults,
)
from sim.scenario.actions import Action, Cut, Kill, RecordLie, TemporaryAction
from sim.scenario.driver_support import unsupported_reason
from sim.scenario.errors import ScenarioError, Unsupported
from sim.scenario.node_selection import select_nodes
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

UNBOUNDED_KINDS = {
    "crash of a holder": 'its node stays down; use do("kill", nodes="holder")',
    "EIO": 'it strikes at the next commit, however late; use do("fail-commit", nodes=...)',
}
"""The swarm's kinds of faults that cannot be confined to a period, each with the reason."""

OPT_IN_KINDS = (
    *("rollback", "black hole", "wrong results"),
    *(f"{lie} record" for lie in get_args(RecordLie)),
)
"""The kinds that occur only on request, because a correct program may lose data under them."""

DEFAULT_KINDS = tuple(kind for kind in FAULTS if kind not in (*UNBOUNDED_KINDS, *OPT_IN_KINDS))
"""The kinds from which a seed chooses by default, besides sick disks and shortages."""

ROUNDS_MAX = 100
"""Maximum number of rounds of sampling without long faults, where each minute gets one round."""

SHORT_PERIOD_NS = 10 * MINUTE
"""The longest period in which all faults are brief. A longer one gets fewer and longer faults."""

LONG_PERIOD_ROUNDS = 5
"""Number of rounds of sampling in a period with long faults, whatever its length."""

_BLIP_NS = 2 * SECOND
"""Duration up to which a fault stays brief, because a flap or a double crash consists of such."""

_BRIEF_NS = 20 * SECOND
"""The longest duration that the swarm gives most faults, and the shortest of a long fault."""

_LONGEST_SHARE = 1 / 8
"""Share of a period for which a long fault may last, which is three hours of a day."""

_fields_of = cache(fields)  # msgspec resolves the type hints anew in each call.

_ONSET_SHARE = 0.95
"""Share of a period in which faults begin, so that the last one still has time to act."""


class RandomFaults:
    """The source of one run's random faults. Its random streams are used for nothing else.

    Args:
        warn: Is called with a message if a kind that the caller has named is left out.
    """

    def __init__(
        self, scenario: Scenario, seed: int, driver: str, warn: Callable[[str], None]
    ) -> None:
        self._scenario = scenario
        self._rng = random_stream(seed, "random faults")
        self._disk_rng = random_stream(seed, "random sick disks")
        self._shortage_rng = random_stream(seed, "random shortages")
        self._driver = driver
        self._warn = warn

    def sample(
        self,
        topology: Topology,
        now: Instant,
        length_ns: Duration,
        kinds: str | Iterable[str] | None,
        nodes: str | Iterable[str] | None,
        *,
        long_faults: bool = True,
        sick_disks: bool = True,
    ) -> list[ScheduledAction]:
        """Return at least one fault, in order of time. All end within `length_ns` from `now`.

        Args:
            long_faults: Whether a period beyond `SHORT_PERIOD_NS` gets fewer and longer faults.
            sick_disks: Whether sick disks and shortages may occur. They change no other fault.

        Raises:
            ScenarioError: If the period, a kind or a node is invalid.
            Unsupported: If the driver supports none of the kinds.
        """
        start = self._scenario.start
        finish = now + length_ns
        self._check_period(now, finish)
        names = self._targets(topology, nodes)
        links = _links_of(topology, names, now, finish)
        scope = FaultScope(names, links, 0.0, _ONSET_SHARE * length_ns / SECOND)
        is_long = long_faults and length_ns > SHORT_PERIOD_NS
        rounds = LONG_PERIOD_ROUNDS if is_long else min(math.ceil(length_ns / MINUTE), ROUNDS_MAX)
        draws = [(self._rng, self._possible(kinds, scope))]
        if not sick_disks and (named := sorted(SICK_DISK_FAULTS.keys() & draws[0][1])):
            raise ScenarioError(f"`kinds` names {named[0]!r}, which `sick_disks=False` leaves out")
        may_add = sick_disks and kinds is None and self._driver == "heap"
        if may_add and self._disk_rng.random() < SICK_DISKS_SHARE:
            draws.append((self._disk_rng, list(SICK_DISK_FAULTS)))
        if may_add and self._shortage_rng.random() < SHORTAGES_SHARE:
            draws.append((self._shortage_rng, list(SHORTAGE_FAULTS)))
        actions: list[Action] = []
        for rng, possible in draws:
            _, drawn = sample_faults(rng, scope, possible, rounds)
            actions += (_stretched(rng, each, length_ns) if is_long else each for each in drawn)
        faults = (_confined(self._adapted(each), now - start, finish - start) for each in actions)
        steps = (ScheduledAction(start + parse_offset(each.at), each) for each in faults)
        return sorted(steps, key=lambda step: step.at)

    def _targets(self, topology: Topology, nodes: str | Iterable[str] | None) -> tuple[str, ...]:
        """Return the nodes that may fail. The end of a crash would start one that is `asleep`."""
        if nodes is not None:
            return select_nodes(topology.selectable, _names("nodes", nodes), "")
        asleep = self._scenario.node.asleep
        spared = set(select_nodes(topology.selectable, asleep, "node.asleep") if asleep else ())
        if names := tuple(name for name in topology.names if name not in spared):
            return names
        raise ScenarioError("no node of this mesh runs from the start: give random faults `nodes`")

    def _check_period(self, now: Instant, finish: Instant) -> None:
        length = f"{(finish - now) / SECOND:g} s"
        if finish - now < SECOND:
            raise ScenarioError(f"random faults need a duration of at least 1 s, not {length}")
        if finish > self._scenario.end:
            period = f"{length} from {(now - self._scenario.start) / SECOND:g} s on"
            advice = f"shorten them, or raise its `duration`, {self._scenario.duration}"
            raise ScenarioError(f"random faults for {period} outlast the scenario: {advice}")

    def _possible(self, kinds: str | Iterable[str] | None, scope: FaultScope) -> list[str]:
        """Return those of the wanted kinds that this driver can inject into the scope."""
        wanted = DEFAULT_KINDS if kinds is None else _checked_kinds(_names("kinds", kinds))
        obstacles: dict[str, ScenarioError | Unsupported] = {}
        for kind in wanted:
            pair = FaultScope(("a",), (("a", "b"),), 0, 60)
            example = NAMED_FAULTS[kind].draw(Random(0), pair)[0]
            if reason := unsupported_reason(self._adapted(example), self._driver):
                message = f"the {self._driver} driver cannot inject {kind!r}: {reason}"
                obstacles[kind] = Unsupported(message)
            elif isinstance(example, Cut) and not scope.edges:
                message = f"{kind!r} needs a cable or a planned contact of the nodes in that time"
                obstacles[kind] = ScenarioError(f'{message}; use "isolate one"')
        if len(obstacles) == len(wanted):
            raise obstacles[wanted[0]]
        if obstacles and kinds is not None:
            reasons = ". Also, ".join(error.message for error in obstacles.values())
            self._warn(f"some kinds of random faults are left out, because {reasons}")
        return [kind for kind in wanted if kind not in obstacles]

    def _adapted(self, fault: Action) -> Action:
        """Turn a crash with torn commits into a plain one, unless disks are modelled."""
        if isinstance(fault, Kill) and unsupported_reason(fault, self._driver):
            return replace(fault, torn=False)
        return fault


def timeline_entry(action: Action) -> dict[str, Any]:
    """Return an action as an entry of a timeline, with its time and without default values."""
    kind: type = type(action)
    entry: dict[str, Any] = {"at": action.at, "do": action.__struct_config__.tag}
    for field in _fields_of(kind):
        if (value := getattr(action, field.name)) != field.default:
            entry[field.encode_name] = list(value) if isinstance(value, tuple) else value
    return entry


def _stretched(rng: Random, fault: Action, period_ns: Duration) -> Action:
    """Give half of the faults a long duration, which has a log-uniform distribution."""
    if not isinstance(fault, TemporaryAction) or not fault.lasting:
        return fault
    if parse_offset(fault.lasting) <= _BLIP_NS or rng.random() < 0.5:
        return fault
    lasting_ns = _BRIEF_NS * (_LONGEST_SHARE * period_ns / _BRIEF_NS) ** rng.random()
    return replace(fault, lasting=format_seconds(lasting_ns / SECOND))


def _names(key: str, given: object) -> tuple[str, ...]:
    names = tuple(given) if isinstance(given, Iterable) and not isinstance(given, str) else (given,)
    if not names or not all(isinstance(name, str) for name in names):
        raise ScenarioError(f"`{key}` of random faults must be one or more names, not {given!r}")
    return tuple(map(str, names))


def _checked_kinds(kinds: Sequence[str]) -> tuple[str, ...]:
    """Return kinds in the order of the registry, so that the order of a set changes nothing."""
    known = (*DEFAULT_KINDS, *OPT_IN_KINDS, *SICK_DISK_FAULTS, *SHORTAGE_FAULTS)
    for kind in kinds:
        if kind in UNBOUNDED_KINDS:
            raise ScenarioError(f"{kind!r} would not end in time: {UNBOUNDED_KINDS[kind]}")
        if kind not in known:
            hint = did_you_mean(kind, known) or f"; the kinds are {', '.join(known)}"
            raise ScenarioError(f"no kind of fault is called {kind!r}{hint}")
    return tuple(kind for kind in known if kind in kinds)


def _links_of(
    topology: Topology, names: Sequence[str], begin: Instant, finish: Instant
) -> tuple[tuple[str, str], ...]:
    """Return both directions of each cable and contact that the named nodes have in a period."""
    pairs = set(topology.cabled)
    if (plan := topology.plan) is not None:
        rows = (plan.begin < finish) & (plan.finish > begin)
        sites = zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True)
        pairs.update((plan.names[a], plan.names[b]) for a, b in sites)
    running = {*topology.names, *names}
    chosen = set(names)
    links = {pair for pair in pairs if running.issuperset(pair) and not chosen.isdisjoint(pair)}
    return tuple(sorted(links | {(b, a) for a, b in links}))


def _confined(fault: Action, begin_ns: Duration, finish_ns: Duration) -> Action:
    """Move a fault whose time counts from `begin_ns` into a period, in whole milliseconds."""
    at_ms = -(-(begin_ns + max(0, parse_offset(fault.at))) // MILLISECOND)
    fault = replace(fault, at=format_seconds(at_ms / 1000))
    if not isinstance(fault, TemporaryAction):
        return fault
    left_ms = finish_ns // MILLISECOND - at_ms
    if fault.lasting and parse_offset(fault.lasting) <= left_ms * MILLISECOND:
        return fault
    return replace(fault, lasting=format_seconds(left_ms / 1000))
