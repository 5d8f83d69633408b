"""Injects problems into a simulated node, and reads which of them another node shows."""

from meshd.core import ProblemsFound
from meshd.node.health.dossiers import KnownProblem
from sim.world import World


def shown(world: World, at: str = "n1", of: str = "n0") -> dict[str, KnownProblem]:
    host = world.host(at)
    known = host.running.health.problems_of(world.host(of).id, host.local_time(world.now))
    return {each.code: each for each in known}


def find(world: World, name: str, *codes: str, detail: str = "x") -> None:
    problems = tuple((code, detail) for code in codes)
    world.inject(world.host(name), ProblemsFound("test", problems))
