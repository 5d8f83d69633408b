"""Simulated benchmarks that compare meshd's algorithms with alternatives.

Most modules implement `meshsim judge`, which compares meshd's job placement with an oracle and
eight baseline policies. Every policy places the same jobs (workloads.py) on 528 satellites
(constellation.py). meshd_policy.py wraps meshd's own placement code, and baseline_policies.py has
the other policies. `PlacementRun` (placement_run.py) simulates one policy, and scoreboard.py
compares the results. passes.py and pass_policies.py extend them to a fleet without lasers.
whole_nodes.py gives the same jobs to whole simulated nodes.

grading.py implements `meshsim grade`, which compares link policies and routing rules.
swim.py is a model of memberlist's SWIM for the experiment `membership-swim`.
"""
