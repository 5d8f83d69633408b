"""Scenarios: descriptions of a simulated mesh, its workload and its faults, for any driver.

A TOML file is parsed into a `Scenario` (files.py, schema.py, actions), and `--set` overrides its
values (overrides.py). `build_topology` (topology.py) computes the scenario's nodes, contacts and
cables. `schedule_of` (schedule.py) expands its workload and timeline into a list of timed actions
on named nodes.
"""
