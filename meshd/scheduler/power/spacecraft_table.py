"""A user's description of a spacecraft, as a file or a scenario's `[node.craft]` table holds it."""

from functools import reduce
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.faults import keyed
from protocols.types import SECOND

Amount: TypeAlias = Annotated[float, Meta(ge=1e-6, le=1e12)]
AmountOrZero: TypeAlias = Annotated[float, Meta(ge=0, le=1e12)]
Share: TypeAlias = Annotated[float, Meta(ge=0.01, le=1)]
LampSeconds: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]


class SpacecraftTable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The keys of a spacecraft file. Each means what the same field of `Spacecraft` does.

    Raises:
        ValueError: If the values contradict each other.
    """

    array_w: Amount
    bus_w: Amount
    work_w: Amount
    battery_wh: Amount
    radiator_m2: Amount
    heat_capacity_j_k: Amount
    name: Annotated[str, Meta(max_length=64)] = ""
    floor: Share = 0.7
    efficiency: Share = 0.95
    emissivity: Share = 0.9
    warm_k: float = 333.0
    hot_k: float = 353.0
    speed_min: Share = 0.4
    shadow: Literal["cylinder", "cone"] = "cylinder"
    lamp_period_s: LampSeconds = 0.0
    lamp_night_s: LampSeconds = 0.0
    other_heat_w: Annotated[float, Meta(ge=-1e12, le=1e12)] = 0.0
    idle_w: AmountOrZero = 0.0
    computer_k_w: AmountOrZero = 0.0
    computer_lag_s: AmountOrZero = 0.0
    gpu_w: AmountOrZero = 0.0

    def __post_init__(self) -> None:
        if not 250 <= self.warm_k < self.hot_k <= 1_000:
            message = (
                t"<warm_k> is {self.warm_k:g} and <hot_k> is {self.hot_k:g}: give both in kelvins, "
                t"between 250 and 1000, with <warm_k> below <hot_k>"
            )
            raise ValueError(keyed(message))
        craft = self.spacecraft()
        has_lamp = self.lamp_period_s or self.lamp_night_s
        slowest_s = craft.time_constant_s(self.hot_k)
        faults = {
            t"<name> must have only printable characters": not self.name.isprintable(),
            t'<name> cannot be "none", which means mains power': self.name == "none",
            t"<floor> must be below 1, or no work could use the battery": self.floor == 1,
            t"<speed_min> must be a multiple of 0.1": round(self.speed_min, 1) != self.speed_min,
            t"<lamp_night_s> must be at least 1, and at least 1 below <lamp_period_s>": (
                has_lamp and not 1 <= self.lamp_night_s <= self.lamp_period_s - 1
            ),
            t"<idle_w> is a part of <bus_w>, so it cannot be larger": self.idle_w > self.bus_w,
            t"<gpu_w> is a part of <work_w>, so it must be smaller": self.gpu_w >= self.work_w,
            t"<other_heat_w> takes away more heat than an idle spacecraft has": (
                self.bus_w - self.idle_w + craft.ambient_w <= 0
            ),
            t"give both <computer_k_w> and <computer_lag_s>, or neither": (
                bool(self.computer_k_w) != bool(self.computer_lag_s)
            ),
            t"<computer_lag_s> must be below the structure's time constant of {slowest_s:.4g} s": (
                self.computer_lag_s >= slowest_s
            ),
        }
        if found := [message for message, is_wrong in faults.items() if is_wrong]:
            raise ValueError(keyed(reduce(lambda text, more: text + t"; " + more, found)))

    def spacecraft(self) -> Spacecraft:
        """Return the spacecraft that the table describes, named "custom" if it has no name."""
        values = msgspec.structs.asdict(self)
        values["name"] = self.name or "custom"
        for key in ("lamp_period", "lamp_night"):
            values[f"{key}_ns"] = round(values.pop(f"{key}_s") * SECOND)
        return Spacecraft(**values)

    @classmethod
    def from_spacecraft(cls, craft: Spacecraft) -> SpacecraftTable:
        """Return the table that describes a spacecraft.

        Raises:
            ValueError: If no file could describe it.
        """
        values = msgspec.to_builtins(craft)
        del values["start"]
        for key in ("lamp_period", "lamp_night"):
            values[f"{key}_s"] = values.pop(f"{key}_ns") / SECOND
        return msgspec.convert(values, cls)
