"""Gives the nodes of some generated scenarios unequal memory budgets for transfers."""

from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.mesh_tables import Hardware
from protocols.transfer_budget import TRANSFER_MEMORY_MB, TRANSFER_MEMORY_MB_MAX
from sim.scenario.schema import Scenario

BUDGETS_FIRST_SEED = 1_000
"""First seed in each million whose nodes may have other budgets than the smallest."""

BUDGETS_SHARE = 1 / 3
"""Probability that they do."""

DERIVED_SHARE = 1 / 2
"""Probability that the nodes of any other such seed derive their budgets from their links."""

BUDGETS_MB = (TRANSFER_MEMORY_MB, 100, 2_048, TRANSFER_MEMORY_MB_MAX)
"""The budgets to choose from: both extremes, a typical one, and one that scales unevenly."""


def with_smallest_budget(scenario: Scenario) -> Scenario:
    """Give all nodes the smallest budget, whose limits a short scenario can reach."""
    if scenario.members and not scenario.contacts:  # Without planned links, it is the default.
        return scenario
    return replace(scenario, node=replace(scenario.node, transfer_memory_mb=TRANSFER_MEMORY_MB))


def with_budgets(rng: Random, scenario: Scenario) -> Scenario:
    """Sometimes give each member a random budget, or all nodes of a constellation the same one."""
    if rng.random() >= BUDGETS_SHARE:
        return scenario if rng.random() < DERIVED_SHARE else with_smallest_budget(scenario)
    common_mb = rng.choice(BUDGETS_MB[1:])
    sizes = {name: rng.choice(BUDGETS_MB) for name in scenario.members}
    tables = (
        Hardware(name, transfer_memory_mb=mb) for name, mb in sizes.items() if mb != common_mb
    )
    return replace(
        scenario,
        node=replace(scenario.node, transfer_memory_mb=common_mb),
        hardware=(*(scenario.hardware or ()), *tables) or UNSET,
    )
