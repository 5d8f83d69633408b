"""Swarm testing: random meshes under random subsets of all faults (Groce et al., ISSTA 2012).

A seed determines everything. `generate_scenario` (generator.py) samples a topology, a workload and
faults, and `run_seed` (seed_run.py) runs them until an invariant is violated or the scenario ends.
`run_campaign` (campaign.py) runs many seeds, and `Shrinker` (shrinker.py) minimises a failing
scenario.
"""
