"""The bundled rule that spares batteries does the work of the built-in placement with less wear."""

import pytest

from sim.experiment import open_scenario, run_experiment
from sim.outcomes.metrics import evaluate_expectations
from sim.scenario.overrides import with_overrides


@pytest.mark.long
def test_the_rule_does_as_much_work_with_less_than_half_of_the_wear():
    document = open_scenario("spare-batteries")
    cycles = []
    for placement in (document.scenario.node.placement, "meshd"):
        changes = [("node.placement", placement), ("expect.battery_cycles_mean_max", "1")]
        scenario = with_overrides(document.scenario, changes)
        outcome = run_experiment(document.with_scenario(scenario), "heap", seed=1)
        clauses = {each.name: each for each in evaluate_expectations(scenario, outcome)}
        assert all(each.met for each in clauses.values())
        cycles.append(clauses["battery_cycles_mean_max"].measured)
    assert cycles[0] < cycles[1] / 2
