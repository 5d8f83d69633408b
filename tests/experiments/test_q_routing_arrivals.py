"""The experiment `q-routing` gives each seed another workload."""

from sim.experiment import open_scenario


def test_the_packets_of_q_routing_arrive_at_random() -> None:
    """With periodic arrivals, all seeds have one workload, so intervals are too narrow."""
    assert [flow.arrivals for flow in open_scenario("q-routing").scenario.packets] == ["poisson"]
