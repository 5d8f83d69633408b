"""Tests each role under each fault of its node, on real daemons and in the simulator.

Only simulated times are asserted. `python -m tests.sick_disks` prints the real ones.
"""

from functools import cache

import pytest

from tests.sick_disks.real_cells import UnavailableError, run_on_daemons
from tests.sick_disks.roles import ROLES
from tests.sick_disks.testbeds import SimulatedTestbed
from tests.sick_disks.trials import SLOW_ROWS, columns_of, promised_outcome, run_cell

pytestmark = pytest.mark.long

MARGIN_S = 15
"""Time by which a fault may delay work more than the death of its node does."""

IN_CI = [("busy-leader", "hangs"), ("holder", "full"), ("holder", "memory"), ("coordinator", "+5m")]
"""The cells that CI runs. All others are extended."""


def cells(rows):
    """Return the cells of these rows in which no node dies, each marked with its tier."""
    return [
        pytest.param(row, column, marks=() if (row, column) in IN_CI else pytest.mark.extended)
        for row in rows
        for column in columns_of(row)
        if column != "dead"
    ]


@cache
def simulate(row, column):
    return run_cell(SimulatedTestbed, row, column)


@pytest.fixture(scope="module")
def on_daemons(request):
    """Run the cells of all selected tests, four at a time since they mostly wait."""
    selected = [
        (item.callspec.params["row"], item.callspec.params["column"])
        for item in request.session.items
        if request.fixturename in getattr(item, "fixturenames", ())
    ]
    try:
        return dict(run_on_daemons(selected, at_once=4))
    except UnavailableError as error:
        pytest.skip(str(error))


@pytest.mark.parametrize(("role", "fault"), cells(r for r in ROLES if ROLES[r].promise == "done"))
def test_a_simulated_fault_costs_little_more_than_a_dead_node(role, fault):
    dead = simulate(role, "dead")
    sick = simulate(role, fault)
    assert dead.work == "done", dead
    assert sick == promised_outcome(role, fault)
    assert sick.work_s <= dead.work_s + MARGIN_S


@pytest.mark.linux("mounts a tmpfs and preloads a library")
@pytest.mark.parametrize(("row", "column"), cells([*ROLES, *SLOW_ROWS]))
def test_daemons_and_the_simulator_keep_the_promises(on_daemons, row, column):
    real = on_daemons[row, column]
    assert real == promised_outcome(row, column), real
    assert simulate(row, column) == real
