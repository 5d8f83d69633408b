"""Runs one spawned program in a pair of simulated nodes."""

from sim import Simulation

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1d"}


def run(program, *arguments, seed=1, warning=None, **options):
    """Return a program's result on `a` and its simulated seconds, and check the run's warnings."""
    with Simulation(PAIR, seed) as mesh:
        result = mesh.spawn("a", program, *arguments, **options).wait()["a"]
        warnings = mesh.warnings
        assert [warning in each for each in warnings] == [True] if warning else not warnings
        return result, round(mesh.now_s, 2)
