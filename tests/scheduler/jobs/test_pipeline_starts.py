"""The start of a pipeline is judged by the leases of that moment, not of the event's end."""

import pytest

from meshd.core import ReportJob
from sim.invariants.jobs import cleared_to_start

GANGS = {0: (0, 1), 1: (0, 1)}
"""The job has one pipeline of two shards."""


@pytest.mark.parametrize(
    ("unplaced", "steps", "is_cleared"),
    [
        ([], [("replaced", 0), ("offered", 0), ("replaced", 1)], True),
        ([1], [("held", 1), ("replaced", 1)], True),
        ([], [("replaced", 0), ("replaced", 1), ("offered", 0)], False),
        ([0, 1], [("offered", 0), ("replaced", 1)], False),
        ([0, 1], [("offered", 1), ("held", 0)], False),
        ([1], [("held", 1), ("replaced", 0), ("replaced", 1), ("offered", 0)], False),
    ],
)
def test_the_first_shard_may_start_only_while_the_second_is_held(unplaced, steps, is_cleared):
    reports = [ReportJob("job", what, shard) for what, shard in steps]
    assert (0 in cleared_to_start(GANGS, unplaced, reports)) is is_cleared
