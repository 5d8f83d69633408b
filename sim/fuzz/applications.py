"""Generation of the streams, served models, requests and executors of a random scenario."""

from collections.abc import Sequence
from functools import partial
from random import Random

from msgspec.structs import replace

from sim.engine.random_streams import random_stream
from sim.faults.registry import FaultGenerator, FaultScope, format_seconds
from sim.scenario.actions import (
    Action,
    Backup,
    Infer,
    Kill,
    MapCalls,
    OpenStream,
    Partition,
    Revoke,
    Rollback,
    ServeModel,
    StopModel,
)
from sim.scenario.node_selection import as_names

STREAMS_SHARE = 0.12
"""Share of the seeds that have streams."""

MODEL_SHARE = 0.12
"""Share of the seeds that serve a model which takes frames."""

TWINS_SHARE = 0.06
"""Share of the seeds that serve two models under one name, on two sides of a partition."""

LOST_REPLICA_SHARE = 0.03
"""Share of the seeds in which a model's only replica crashes while it computes a frame."""

LANGUAGE_MODEL_SHARE = 0.03
"""Share of the seeds that serve a language model."""

EXECUTOR_SHARE = 0.12
"""Share of the seeds that map calls over executors."""

REVOKED_ORIGIN_SHARE = 0.8
"""Share of the seeds with a revocation in which the revoked node has served a model."""


def application_actions(
    seed: int, scope: FaultScope, timeline: Sequence[Action] = ()
) -> list[Action]:
    """Generate streams, served models and executors, each kind from a random stream of its own.

    Args:
        timeline: The scenario's faults, which say which nodes are revoked.
    """
    revoked = [
        name for each in timeline if isinstance(each, Revoke) for name in as_names(each.nodes)
    ]
    kinds: dict[str, tuple[float, FaultGenerator]] = {
        "streams": (STREAMS_SHARE, _streams),
        "model": (MODEL_SHARE, _model),
        "twins": (TWINS_SHARE, _twins),
        "lost replica": (LOST_REPLICA_SHARE, _lost_replica),
        "chat": (LANGUAGE_MODEL_SHARE, _language_model),
        "revoked": (REVOKED_ORIGIN_SHARE * bool(revoked), partial(_revoked_model, revoked)),
        "executors": (EXECUTOR_SHARE, _executors),
    }
    actions: list[Action] = []
    for kind, (share, draw) in kinds.items():
        rng = random_stream(seed, "applications", kind)
        actions += draw(rng, scope) if rng.random() < share else []
    return actions


def _streams(rng: Random, scope: FaultScope) -> list[Action]:
    pairs = (rng.sample(scope.names, 2) for _ in range(rng.randint(1, 3)))
    streams: list[Action] = [
        OpenStream(
            source=source,
            destination=destination,
            size_bytes=rng.choice((2_000, 200_000, 2_000_000)),
            writes=rng.choice((1, 40, 100)),
            rate_hz=rng.choice((3.0, 50.0)),
            at=format_seconds(rng.uniform(scope.begin_s, scope.finish_s - 20)),
        )
        for source, destination in pairs
    ]
    return streams + _interrupted_opening(rng, scope)


def _interrupted_opening(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a stream whose receiver crashes before it has acknowledged the first bytes.

    An earlier stream gives the opener a ticket, so that those bytes leave with the opening.
    """
    source, destination = rng.choice(scope.edges) if scope.edges else rng.sample(scope.names, 2)
    at_s = rng.uniform(scope.begin_s + 2, scope.finish_s - 20)
    stream = OpenStream(source=source, destination=destination, size_bytes=2_000)
    crash = format_seconds(at_s + rng.uniform(0.02, 0.2))
    return [
        replace(stream, at=format_seconds(at_s - 2)),
        replace(stream, writes=2, rate_hz=0.5, at=format_seconds(at_s)),
        Kill(nodes=(destination,), at=crash, lasting=format_seconds(rng.uniform(0.1, 1.5))),
    ]


def _executors(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate one or two executors that overlap, and the crash of a node while they run."""
    at_s = rng.uniform(scope.begin_s, scope.finish_s - 30)
    maps: list[Action] = [
        MapCalls(
            source=rng.choice(scope.names),
            count=rng.randint(5, 30),
            rate_hz=rng.choice((2.0, 100.0)),
            compute=f"{rng.choice((1, 100, 700))}ms",
            workers=rng.choice((1, 2, 8)),
            retries=rng.choice((None, None, 0, 1)),
            idle=rng.choice(("0s", "15s")),
            stateful=rng.random() < 0.3,
            at=format_seconds(at_s + 6 * turn),
        )
        for turn in range(rng.randint(1, 2))
    ]
    crash = format_seconds(at_s + rng.uniform(0, 8))
    return [*maps, Kill(nodes=(rng.choice(scope.names),), at=crash, lasting="5s")]


def _model(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a served model with clients. It may be stopped while its origin is away."""
    origin = rng.choice(scope.names)
    compute = f"{rng.choice((1, 20, 300))}ms"
    replicas = rng.choice((1, 1, 2))
    actions: list[Action] = [ServeModel(source=origin, compute=compute, replicas=replicas, at="6s")]
    away_s = rng.uniform(scope.begin_s, scope.finish_s - 30)
    absence = rng.choice((None, Kill, Kill, Partition, Partition))
    if absence is not None:
        actions.append(absence(nodes=(origin,), at=format_seconds(away_s), lasting="20s"))
    if rng.random() < (0.9 if absence is Partition else 0.5):
        source = origin if absence is Partition and rng.random() < 0.8 else ""
        actions.append(StopModel(source=source, at=format_seconds(away_s + rng.uniform(0, 20))))
        if not source:  # A restart would hide a stop that has not crossed the partition.
            actions += _forgetful_nodes(rng, scope, origin, away_s + 22)
    return actions + _clients(rng, scope)


def _forgetful_nodes(rng: Random, scope: FaultScope, origin: str, at_s: float) -> list[Action]:
    """Generate, half of the time, a restart of all nodes in which an origin forgets a stop."""
    if rng.random() < 0.5:
        return []
    at = format_seconds(at_s + rng.uniform(0, 5))
    others = tuple(name for name in scope.names if name != origin)
    return [
        Backup(nodes=(origin,), at=format_seconds(scope.begin_s)),
        Rollback(nodes=(origin,), at=at, lasting="2s"),
        Kill(nodes=others, at=at, lasting="1s"),
    ]


def _lost_replica(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a model that is always busy, and the crash of the node that runs it."""
    origin, host = rng.sample(scope.names, 2)
    if host in scope.stations:
        host = next((name for name in scope.names if name not in (origin, *scope.stations)), host)
    at_s = rng.uniform(scope.begin_s + 5, scope.finish_s - 20)
    model = ServeModel(source=origin, name="busy", on=(host,), compute="300ms", model_bytes=1_000)
    client = Infer(source=origin, model="busy", count=10, rate_hz=5.0, size_bytes=100, wait="100s")
    return [
        replace(model, at="6s"),
        replace(client, at=format_seconds(at_s)),
        Kill(nodes=(host,), at=format_seconds(at_s + 1), lasting="5s"),
    ]


def _twins(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate two models that are served under one name on two sides of a partition."""
    one, other = rng.sample(scope.names, 2)
    at_s = rng.uniform(scope.begin_s, scope.finish_s - 25)
    actions: list[Action] = [Partition(nodes=(one,), at=format_seconds(at_s), lasting="15s")]
    for origin in (one, other):
        at = format_seconds(at_s + rng.uniform(0.1, 8))
        hosts = rng.choice(((), (origin,)))
        actions.append(ServeModel(source=origin, name="twin", on=hosts, model_bytes=1_000, at=at))
    if rng.random() < 0.2:
        at = format_seconds(at_s + rng.uniform(8, 20))
        actions.append(StopModel(source=rng.choice((one, other)), name="twin", at=at))
    return [*actions, _slow_client(rng, scope, "twin", at_s + 9)]


def _revoked_model(revoked: list[str], rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a model whose origin is revoked later, with a client.

    With a replica on every other node, some are on nodes that are not standbys.
    """
    model = ServeModel(source=rng.choice(revoked), name="doomed", model_bytes=1_000, at="6s")
    others = tuple(name for name in scope.names if name != model.source)
    return [
        rng.choice((model, replace(model, replicas=len(others), on=others))),
        _slow_client(rng, scope, model.name, scope.begin_s),
    ]


def _slow_client(rng: Random, scope: FaultScope, model: str, at_s: float) -> Infer:
    """Generate a client that sends a small request every two seconds, for half a minute."""
    source = rng.choice(scope.names)
    client = Infer(source=source, model=model, count=15, rate_hz=0.5, size_bytes=100, wait="20s")
    return replace(client, at=format_seconds(at_s))


def _clients(rng: Random, scope: FaultScope) -> list[Action]:
    return [
        Infer(
            source=rng.choice(scope.names),
            count=rng.randint(20, 80),
            rate_hz=rng.choice((2.0, 2.0, 20.0)),
            size_bytes=rng.choice((100, 20_000)),
            window=rng.choice((1, 8)),
            wait="100s",
            at=format_seconds(rng.uniform(scope.begin_s, scope.finish_s - 20)),
        )
        for _ in range(rng.randint(1, 3))
    ]


def _language_model(rng: Random, scope: FaultScope) -> list[Action]:
    """Generate a language model, requests to it, and the crash of a node while they run."""
    origin, client, victim = rng.choices(scope.names, k=3)
    at_s = rng.uniform(scope.begin_s, scope.finish_s - 20)
    requests = Infer(source=client, model="chat", count=4, rate_hz=0.5, size_bytes=100, tokens=20)
    return [
        ServeModel(source=origin, name="chat", stages=rng.randint(1, 3), compute="50ms", at="6s"),
        replace(requests, at=format_seconds(at_s)),
        Kill(nodes=(victim,), at=format_seconds(at_s + rng.uniform(1, 7)), lasting="10s"),
    ]
