"""Few places outside routing and orbits ask whether the constellation is a lattice."""

import ast

import pytest
from lattice_conditions import conditions_in, conditions_under
from source_files import ROOT

CONDITIONS_MAX = 25


def test_few_conditions_ask_for_a_lattice() -> None:
    """Ask `cluster.geometry`, or the object that has the capability, instead of adding one."""
    conditions = conditions_under(ROOT)
    assert len(conditions) <= CONDITIONS_MAX, "\n".join(conditions)


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("x = context.lattice is not None", [1]),
        ("x = a if geometry.is_lattice else b", [1]),
        ("if (found := lattice_of(router)):\n    pass", [1]),
        ("x = policy.isl == 'lattice'", [1]),
        ("x = not answer.get('lattice')", [1]),
        ("x = isinstance(router, LatticeRouter)", [1]),
        ("plan = self._router.plan\nx = plan and plan.kinds", [2]),
        ("x = plan is None or lattice.is_station(site)", []),
    ],
)
def test_every_way_of_asking_is_counted(source: str, lines: list[int]) -> None:
    assert conditions_in(ast.parse(source)) == lines
