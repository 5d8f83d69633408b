"""Small scenarios in which a user's HTTP server meets updates, handovers and faults."""

from collections import Counter
from itertools import combinations
from random import Random

from msgspec.structs import asdict, replace

from meshd.base.mesh_tables import Cable, Subset
from sim.faults.registry import FAULTS, GPU_FAULTS, SHORTAGE_FAULTS, FaultScope, format_seconds
from sim.scenario.actions import Action, Infer, ServeModel, UpdateModel
from sim.scenario.schema import LinkRules, Liveness, NodeRules, Scenario

SERVER_SEEDS = range(9_000_000, 10_000_000)
"""The seeds that have these scenarios."""

SERVER_SOMETIMES = (
    "a fault cut a server's answer",
    "a request to a server was repeated",
    "a request waited in a server",
)
"""The states that a long campaign of these seeds must reach."""

BUSY_S = 21
"""Time for which clients send requests, and in which updates and faults begin."""

RECOVERY_S = 50
"""Time after the last fault within which all requests must have ended."""

_FAULTS = FAULTS | SHORTAGE_FAULTS | GPU_FAULTS
"""The faults from which these scenarios choose."""


def server_scenario(rng: Random, name: str, faults: Counter[str]) -> Scenario:
    """Generate a server on cabled nodes, or on two satellites of which one sets after 100 s.

    The other one rises after 60 s, so the passes overlap by the start and the longest answer.
    """
    scenario = Scenario(
        name=name,
        question="Does a user's server lose only the answers that a fault cuts?",
        method="",
        expectation=f"No invariant breaks. {RECOVERY_S} s after the last fault all is well.",
        duration="",
        node=NodeRules(gpus=1),
    )
    model = ServeModel(source="g", server=True, model_bytes=1_000, repeat=rng.random() < 0.7)
    model = replace(model, gpu_memory_mb=1_000) if rng.random() < 0.3 else model
    if rng.random() < 0.25:
        hosts: tuple[str, ...] = ("s-1-16", "s-1-17")
        scenario = replace(
            scenario,
            constellation="D:1200:0:20/1/0",
            stations=("g=0,2",),
            subset=Subset(hosts),
            link=LinkRules(isl=rng.choice(("none", "plus-grid")), min_elevation_deg=39.5),
        )
        model = replace(model, over=("g",), at="55s")
        scope = FaultScope(hosts, ((hosts[0], hosts[1]),), 82, 82 + BUSY_S)
        clients: tuple[str, ...] = ("g",)
    else:
        hosts = ("a", "b", "c")[: rng.randint(1, 3)]
        clients = ("g", *hosts)
        edges = tuple(combinations(clients, 2) if rng.random() < 0.5 else (("g", n) for n in hosts))
        scenario = replace(scenario, members=clients, cables=tuple(map(Cable, edges)))
        model = replace(model, on=hosts, replicas=rng.randint(1, len(hosts)), at="3s")
        scope = FaultScope(clients, edges, 6, 6 + BUSY_S)
    timeline = _work(rng, model, clients, scope)
    for _ in range(0 if scenario.link.isl == "none" else rng.randint(0, 3)):
        kind = rng.choice(("crash", rng.choice(sorted(_FAULTS))))
        timeline += _FAULTS[kind].draw(rng, scope)
        faults[kind] += 1
    end_s = round(scope.finish_s) + 1
    return replace(
        scenario,
        method=f"A server on {len(hosts)} nodes, with {', '.join(faults) or 'no fault'}.",
        duration=f"{end_s + RECOVERY_S}s",
        timeline=tuple(timeline),
        liveness=Liveness(f"{end_s}s", f"{RECOVERY_S}s"),
        sample_every=f"{end_s + RECOVERY_S}s",
    )


def _work(
    rng: Random, model: ServeModel, clients: tuple[str, ...], scope: FaultScope
) -> list[Action]:
    """Generate the first version, one or two clients, and up to two updates."""
    timeline: list[Action] = [_version(rng, model)]
    timeline += [_client(rng, rng.choice(clients), scope) for _ in range(rng.choice((1, 1, 2)))]
    for _ in range(rng.randint(0, 2)):
        at = format_seconds(rng.uniform(scope.begin_s, scope.finish_s))
        update = _version(rng, UpdateModel(**asdict(model)))
        timeline.append(replace(update, healthy=rng.random() < 0.6, start_timeout="12s", at=at))
    return timeline


def _version(rng: Random, model: ServeModel) -> ServeModel:
    return replace(
        model,
        start=f"{rng.choice((0.1, 2, 8))}s",
        first_token=f"{rng.choice((20, 300, 2_000))}ms",
        compute=f"{rng.choice((10, 50))}ms",
        concurrency=rng.choice((2, 8)),
    )


def _client(rng: Random, source: str, scope: FaultScope) -> Infer:
    client = Infer(source=source, count=BUSY_S // 3, rate_hz=1 / 3, size_bytes=100)
    at = format_seconds(scope.begin_s + rng.random())
    return replace(client, tokens=rng.choice((5, 40, 120)), at=at)
