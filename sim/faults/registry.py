"""The faults that swarm testing (`meshsim swarm`) can choose, each with a random generator.

A feature that introduces a new failure mode adds a `Fault` here, an action to
sim/scenario/actions, and a planted bug to tests/mutants.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from random import Random
from typing import Any, TypeAlias, get_args

from sim.engine.modelled_gpus import GpuFault
from sim.engine.sick_disk import Sickness
from sim.engine.starvation import Resource
from sim.scenario.actions import (
    Action,
    Backup,
    BlobKind,
    CredentialLie,
    Cut,
    Disturb,
    FailCommit,
    FailGpu,
    Falsify,
    FillDisk,
    FlipBit,
    IdentityLie,
    Kill,
    Outage,
    Partition,
    Pause,
    Reboot,
    RecordLie,
    Rollback,
    Skew,
    Slow,
    Starve,
    Swallow,
    Tell,
)
from sim.scenario.actions.faults import DiskFault


@dataclass(frozen=True, slots=True)
class FaultScope:
    """The nodes, links and time window in which random faults may be placed.

    `begin_s` and `finish_s` are seconds after the start of the scenario.
    """

    names: tuple[str, ...]
    edges: tuple[tuple[str, str], ...]
    begin_s: float
    finish_s: float
    stations: tuple[str, ...] = ()
    """The names of the ground stations, which have no slots."""
    onset_s: float = math.inf
    """Time after `begin_s` within which a disk falls sick, or a shortage begins."""
    gpus: int = 1
    """Number of GPUs that each node has."""


FaultGenerator: TypeAlias = Callable[[Random, FaultScope], list[Action]]


@dataclass(frozen=True, slots=True)
class Fault:
    """A named kind of fault, with a function that generates random timeline actions for it.

    The guarantees that a fault breaks are not listed here; the injector adds them to `Host.waived`
    when the fault occurs.
    """

    name: str
    draw: FaultGenerator


def format_seconds(value: float) -> str:
    """Format a number of seconds as a scenario duration with millisecond precision."""
    return f"{value:.3f}s"


def _at(rng: Random, scope: FaultScope) -> str:
    return format_seconds(rng.uniform(scope.begin_s, scope.finish_s))


def _for(rng: Random, least_s: float = 1.0, most_s: float = 20.0) -> str:
    return format_seconds(rng.uniform(least_s, most_s))


def _some(rng: Random, scope: FaultScope) -> tuple[str, ...]:
    """Choose between one node and half of all nodes at random."""
    most = max(1, len(scope.names) // 2)
    return tuple(sorted(rng.sample(scope.names, rng.randint(1, most))))


def _one(rng: Random, scope: FaultScope) -> tuple[str, ...]:
    return (rng.choice(scope.names),)


def _temporary(
    action: Callable[..., Action],
    select: Callable[[Random, FaultScope], tuple[str, ...]],
    least_s: float = 1.0,
    **fields: Any,
) -> FaultGenerator:
    """Return a generator of one `action` on the selected nodes, which lasts at least `least_s`."""
    return lambda rng, scope: [
        action(nodes=select(rng, scope), at=_at(rng, scope), lasting=_for(rng, least_s), **fields)
    ]


def _disturb(**rates: Callable[[Random], Any]) -> FaultGenerator:
    def draw(rng: Random, scope: FaultScope) -> list[Action]:
        given = {field: rate(rng) for field, rate in rates.items()}
        return _temporary(Disturb, _some, **given)(rng, scope)

    return draw


def _share(most: float) -> Callable[[Random], float]:
    return lambda rng: round(rng.uniform(0.01, most), 3)


def _delay(rng: Random) -> str:
    return f"{rng.randint(20, 900)}ms"


def _cut(*, one_way: bool) -> FaultGenerator:
    return lambda rng, scope: [
        Cut(between=rng.choice(scope.edges), one_way=one_way, at=_at(rng, scope), lasting=_for(rng))
    ]


def _flap(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a flapping link: two to six short cuts of one link at regular intervals."""
    ends = rng.choice(scope.edges)
    begin = rng.uniform(scope.begin_s, scope.finish_s)
    period = rng.uniform(0.5, 6.0)
    return [
        Cut(
            between=ends, at=format_seconds(min(begin + k * period, scope.finish_s)), lasting="0.4s"
        )
        for k in range(rng.randint(2, 6))
    ]


def _announced_outage(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate an outage whose warning may be too short for the mesh to prepare fully."""
    at_s = rng.uniform(scope.begin_s, scope.finish_s)
    warning = format_seconds(rng.uniform(0.5, at_s - 1))
    at = format_seconds(at_s)
    return [Outage(nodes=_one(rng, scope), at=at, lasting=_for(rng, 5.0), warning=warning)]


def _crash(rng: Random, scope: FaultScope) -> list[Action]:
    torn = rng.random() < 0.7
    return [Kill(nodes=_one(rng, scope), torn=torn, at=_at(rng, scope), lasting=_for(rng))]


def _holder(rng: Random, scope: FaultScope) -> list[Action]:
    return [Kill(nodes="holder", at=_at(rng, scope))]


def _crash_during_recovery(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate two crashes of one node, the second at or shortly after its restart."""
    node = _one(rng, scope)
    begin = rng.uniform(scope.begin_s, scope.finish_s - 3.0)
    back = rng.uniform(0.5, 2.0)
    soon = min(begin + back + rng.choice((0.0, 0.001, 0.02, 0.3)), scope.finish_s)
    return [
        Kill(nodes=node, torn=True, at=format_seconds(begin), lasting=format_seconds(back)),
        Kill(nodes=node, torn=True, at=format_seconds(soon), lasting=_for(rng)),
    ]


def _slow(rng: Random, scope: FaultScope) -> list[Action]:
    lag = f"{rng.randint(5, 1_500)}ms"
    speed = round(rng.uniform(0.1, 1.0), 2)
    nodes = _some(rng, scope)
    return [Slow(nodes=nodes, lag=lag, speed=speed, at=_at(rng, scope), lasting=_for(rng))]


def _skew(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a lasting offset: a small one, the whole tolerance, or more than is tolerated."""
    sign = rng.choice(("", "-"))
    nodes = _some(rng, scope)
    at = _at(rng, scope)
    size = Random(at).choice(("5s", "30s", "60s", "60s", "90s"))
    return [Skew(nodes=nodes, by=sign + size, at=at)]


def _drift(rng: Random, scope: FaultScope) -> list[Action]:
    ppm = rng.choice((-1, 1)) * rng.randint(50, 20_000)
    return [Skew(nodes=_some(rng, scope), by="0s", drift_ppm=ppm, at=_at(rng, scope))]


def _step(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a clock step of up to 70 s in either direction, which is undone later."""
    by = format_seconds(rng.uniform(0.1, 70.0))
    back = rng.random() < 0.5
    by = f"-{by}" if back else by
    return [Skew(nodes=_one(rng, scope), by=by, at=_at(rng, scope), lasting=_for(rng))]


def _eio(rng: Random, scope: FaultScope) -> list[Action]:
    return [FailCommit(nodes=_one(rng, scope), at=_at(rng, scope))]


def _stall(rng: Random, scope: FaultScope) -> tuple[float, float]:
    """Return the start and the end of a sickness or a shortage. Most are long enough to notice."""
    begin_s = rng.uniform(scope.begin_s, min(scope.finish_s, scope.begin_s + scope.onset_s))
    return begin_s, min(begin_s + rng.uniform(1.0, 40.0), scope.finish_s)


def _fill(nodes: tuple[str, ...], how: DiskFault, begin_s: float, finish_s: float) -> FillDisk:
    lasting = format_seconds(max(finish_s - begin_s, 0.1))
    return FillDisk(nodes=nodes, how=how, at=format_seconds(begin_s), lasting=lasting)


def _sick_disk(how: DiskFault) -> FaultGenerator:
    return lambda rng, scope: [_fill(_one(rng, scope), how, *_stall(rng, scope))]


def _crash_after_stall(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a sick disk whose node crashes just before it recovers, and so loses what waited."""
    node = _one(rng, scope)
    begin_s, crash_s = _stall(rng, scope)
    torn = rng.random() < 0.3
    return [
        _fill(node, rng.choice(get_args(Sickness)), begin_s, crash_s + 0.01),
        Kill(nodes=node, torn=torn, at=format_seconds(crash_s), lasting=_for(rng, 0.5, 5.0)),
    ]


def _shortage(resource: Resource) -> FaultGenerator:
    def draw(rng: Random, scope: FaultScope) -> list[Action]:
        begin_s, finish_s = _stall(rng, scope)
        at = format_seconds(begin_s)
        lasting = format_seconds(max(finish_s - begin_s, 0.1))
        return [Starve(nodes=_some(rng, scope), of=resource, at=at, lasting=lasting)]

    return draw


def _sick_gpu(how: GpuFault) -> FaultGenerator:
    def draw(rng: Random, scope: FaultScope) -> list[Action]:
        begin_s, finish_s = _stall(rng, scope)
        # The shortest fault ends before any check, and the longest lasts until the recovery.
        lasting = rng.choice(("0.1s", format_seconds(max(finish_s - begin_s, 0.1)), ""))
        at = format_seconds(begin_s)
        gpu = rng.randrange(scope.gpus)
        return [FailGpu(nodes=_some(rng, scope), gpu=gpu, how=how, at=at, lasting=lasting)]

    return draw


def _rollback(rng: Random, scope: FaultScope) -> list[Action]:
    node = _one(rng, scope)
    copied, restored = sorted(rng.uniform(scope.begin_s, scope.finish_s) for _ in range(2))
    # Without a backup the node would forget its standing links, which only a person can restore.
    return [
        Backup(nodes=node, at=format_seconds(copied)),
        Rollback(nodes=node, at=format_seconds(restored), lasting=_for(rng, 0.5, 5.0)),
    ]


def _flip(kind: BlobKind) -> FaultGenerator:
    return lambda rng, scope: [FlipBit(nodes=_one(rng, scope), blob=kind, at=_at(rng, scope))]


def _wrong_date(action: type[Reboot | Skew]) -> FaultGenerator:
    """Return a generator of a clock that is wrong by minutes to decades, for up to a minute."""

    def draw(rng: Random, scope: FaultScope) -> list[Action]:
        by = rng.choice(("", "-")) + rng.choice(("10m", "3d", "40d", "400d", "18000d"))
        lasting = _for(rng, 2.0, 60.0)
        return [action(nodes=_one(rng, scope), by=by, at=_at(rng, scope), lasting=lasting)]

    return draw


def _lie(lie: RecordLie | CredentialLie | IdentityLie) -> FaultGenerator:
    return lambda rng, scope: [Tell(nodes=_one(rng, scope), lie=lie, at=_at(rng, scope))]


FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault("loss", _disturb(loss=_share(0.3))),
        Fault("burst loss", _disturb(burst=_share(0.05))),
        Fault("duplicate", _disturb(duplicate=_share(0.5))),
        Fault("reorder", _disturb(reorder=_share(0.5))),
        Fault("corrupt", _disturb(corrupt=_share(0.1))),
        Fault("replay", _disturb(replay=_share(0.5))),
        Fault("delay spike", _disturb(delay=_delay)),
        Fault("bandwidth drop", _disturb(rate=lambda rng: rng.choice((1e-3, 1e-4, 2e-5)))),
        Fault(
            "queue overflow",
            _disturb(outbox_bytes=lambda rng: rng.randint(20_000, 200_000), rate=lambda rng: 1e-4),
        ),
        Fault("flap", _flap),
        Fault("pointing loss", _cut(one_way=False)),
        Fault("one-way link", _cut(one_way=True)),
        Fault("partition", _temporary(Partition, _some)),
        Fault("asymmetric partition", _temporary(Partition, _some, one_way=True)),
        Fault("isolate one", _temporary(Outage, _one)),
        Fault("brief outage", _temporary(Outage, _one, least_s=5.0)),
        Fault("several die", _temporary(Kill, _some)),
        Fault("crash", _crash),
        Fault("crash of a holder", _holder),
        Fault("crash during recovery", _crash_during_recovery),
        Fault("pause", _temporary(Pause, _one)),
        Fault("slow node", _slow),
        Fault("skew", _skew),
        Fault("drift", _drift),
        Fault("step", _step),
        Fault("EIO", _eio),
        Fault("ENOSPC", _temporary(FillDisk, _one)),
        Fault("rollback", _rollback),
        Fault("black hole", _temporary(Swallow, _one)),
        Fault("wrong results", _temporary(Falsify, _one)),
        *(Fault(f"{lie} record", _lie(lie)) for lie in get_args(RecordLie)),
    )
}
"""The faults that can be injected into any mesh, by name."""

SICK_DISK_FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault("full disk", _sick_disk("full")),
        Fault("locked store", _sick_disk("locked")),
        Fault("hanging disk", _sick_disk("hangs")),
        Fault("crash after a stall", _crash_after_stall),
    )
}
"""The faults under which commits wait, by name. They waive no guarantee of safety.

They are sampled separately from `FAULTS`, so that a seed keeps its other faults.
"""

SICK_DISKS_SHARE = 1 / 4
"""Probability that a seed adds some of `SICK_DISK_FAULTS` to its other faults."""

SHORTAGE_FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault("scarce memory", _shortage("memory")),
        Fault("scarce tasks", _shortage("tasks")),
    )
}
"""The faults under which the kernel harms runs, by name. They are sampled separately too."""

SHORTAGES_SHARE = 1 / 4
"""Probability that a seed adds some of `SHORTAGE_FAULTS` to its other faults."""

GPU_FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (Fault("GPU errors", _sick_gpu("errors")), Fault("lost GPU", _sick_gpu("lost")))
}
"""The faults that only the seeds with GPUs have, by name."""

NAMED_FAULTS = FAULTS | SICK_DISK_FAULTS | SHORTAGE_FAULTS
"""The faults that `sample_faults` can draw, by name."""

ANNOUNCED_OUTAGE = Fault("announced outage", _announced_outage)
"""An outage that its node announces beforehand; sampled separately from `FAULTS`."""

UNATTENDED_FAULTS: dict[str, Fault] = {
    fault.name: fault
    for fault in (
        *(Fault(f"damaged {kind}", _flip(kind)) for kind in ("file", "program", "result")),
        Fault("damaged blob", _flip("any")),
        Fault("wrong date at boot", _wrong_date(Reboot)),
        Fault("wrong date", _wrong_date(Skew)),
    )
}
"""The faults of storage and clocks that only the seeds with unattended nodes have, by name."""

SMALL_DISK = "small disk"
"""The name under which a node whose files can fill its store is counted among the faults."""

CREDENTIAL_LIES: dict[str, Fault] = {
    f"{lie} word": Fault(f"{lie} word", _lie(lie)) for lie in get_args(CredentialLie)
}
"""Byzantine faults that involve certificates, by name.

They need a mesh with operators, so the fuzzer samples them separately from `FAULTS`.
"""

IDENTITY_LIES: dict[str, Fault] = {
    "forged packet": Fault("forged packet", _lie("impostor")),
    "two tongues": Fault("two tongues", _lie("two-tongued")),
}
"""Byzantine faults that spoof an identity, by name; sampled separately from `FAULTS`."""


def sample_faults(
    rng: Random, scope: FaultScope, kinds: Collection[str] = FAULTS, rounds: int = 1
) -> tuple[Counter[str], list[Action]]:
    """Generate faults from a random, non-empty subset of `kinds`; return counts and actions.

    Each kind of that subset occurs one to three times for each of the `rounds`.
    """
    share = rng.choice((0.05, 0.1, 0.2, 0.4))
    chosen = [name for name in kinds if rng.random() < share] or [rng.choice(list(kinds))]
    faults: Counter[str] = Counter()
    timeline: list[Action] = []
    for name in chosen:
        for _ in range(rounds * rng.choice((1, 1, 2, 3))):
            timeline += NAMED_FAULTS[name].draw(rng, scope)
            faults[name] += 1
    return faults, timeline
