"""Planted bugs in a node's energy budget."""

from meshd.scheduler.power import energy_model as flow
from meshd.scheduler.power import solar_supply
from meshd.scheduler.power.energy_model import WorstCase
from meshd.scheduler.power.solar_supply import SolarSupply
from tests.mutants.registry import mutant


@mutant("the budget ignores the eclipse that remains after a shard", solar_supply, "worst_case")
def no_night_ahead(original):
    return lambda craft, state, loads, light: WorstCase(state.charge_j, state.temperature_k)


@mutant("losses in the battery are not counted", flow, "advance")
def lossless_battery(original):
    def flow(craft, state, load_w, share, until):
        passed = original(craft, state, load_w, share, until)
        charge = passed.state.charge_j + passed.lost_j
        return passed._replace(
            state=solar_supply.PowerState(until, charge, passed.state.temperature_k)
        )

    return flow


@mutant("a run that takes too long is left to drain the battery", SolarSupply, "over_budget")
def energy_budget_ignored(original):
    def spent(self, now):
        original(self, now)
        self._check_at = None
        return ()

    return spent
