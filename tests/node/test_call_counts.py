"""The work of nodes for a shard, a packet and an idle minute does not grow unnoticed."""

import pytest

from tests.node.call_counts import CALLS_MAX, WORKLOADS


@pytest.mark.long
@pytest.mark.parametrize("name", WORKLOADS)
def test_nodes_stay_within_their_budget_of_calls(name):
    WORKLOADS[name]()  # Filling Python's caches takes more calls the more modules are imported.
    calls = sum(WORKLOADS[name]().values())
    advice = "compare `python -m tests.node.call_counts --top 40` before and after your change"
    assert calls <= CALLS_MAX[name], advice
