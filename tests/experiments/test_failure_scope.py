"""The bundled experiment `failure-scope` shows what its expectation says."""

import pytest

from sim.experiment import open_scenario, run_experiment
from sim.scenario.overrides import with_overrides

pytestmark = [pytest.mark.long, pytest.mark.extended]


def delivered(rule: str) -> int:
    document = open_scenario("failure-scope")
    changes = [("link.routing", f"rules/failure_scope.py:{rule}")]
    document = document.with_scenario(with_overrides(document.scenario, changes))
    outcome = run_experiment(document, "heap", seed=1)
    return sum(packet.arrived_at is not None for packet in outcome.packets)


def test_a_router_that_knows_more_failures_delivers_more_packets():
    assert delivered("own_links") < delivered("neighbourhood") < delivered("everything") == 100
