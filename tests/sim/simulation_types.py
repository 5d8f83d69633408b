"""Claims about the types of `Simulation`, which mypy checks: it reports an unneeded `ignore`."""

from typing import assert_type

from sim import Simulation
from sim.outcomes.outcome import JobOutcome


def right_calls(mesh: Simulation) -> None:
    assert_type(mesh.job(mesh.submit("a", sink="b", shards=1)), JobOutcome)
    assert_type(mesh.satellites_over("europe"), tuple[str, ...])
    assert_type(mesh.metrics(), dict[str, float])
    assert_type(mesh.now_s, float)


def wrong_calls(mesh: Simulation) -> None:
    mesh.run_fro(3)  # type: ignore[attr-defined]
    mesh.run_for([3])  # type: ignore[arg-type]
    mesh.send("a")  # type: ignore[call-arg]
    mesh.send("a", "b", size=3)  # type: ignore[call-arg]
    mesh.now_s = 3  # type: ignore[misc]
