"""The running totals from which a battery's mean charge and its wear follow."""

from typing import NamedTuple

from meshd.orbits.sunlight import Sunlight
from meshd.scheduler.power.energy_model import PowerState
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import SECOND


class BatteryUse(NamedTuple):
    """The use of one battery over a period."""

    seconds: float = 0.0
    """The length of the period."""
    charge_s: float = 0.0
    """The integral of the state of charge, which is between 0 and 1, over the period."""
    cycles: float = 0.0
    """Equivalent full cycles: the energy that was discharged, divided by the capacity."""

    def after(
        self, craft: Spacecraft, start: PowerState, end: PowerState, load_w: float, light: Sunlight
    ) -> BatteryUse:
        """Return the totals with one more interval of constant load and sunlight.

        The charge changes at a constant rate until the battery is full or empty, and then stays.
        """
        seconds = (end.at - start.at) / SECOND
        change_j = end.charge_j - start.charge_j
        ramp_s = seconds
        if change_j and not 0 < end.charge_j < craft.battery_j:
            surplus_w = craft.array_w * light.share(start.at) - load_w
            rate_w = surplus_w * craft.efficiency if surplus_w > 0 else surplus_w / craft.efficiency
            ramp_s = change_j / rate_w if rate_w else 0.0
        return BatteryUse(
            self.seconds + seconds,
            self.charge_s + (end.charge_j * seconds - change_j * ramp_s / 2) / craft.battery_j,
            self.cycles + max(0.0, -change_j) / craft.battery_j,
        )
