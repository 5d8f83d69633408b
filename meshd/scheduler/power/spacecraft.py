"""Solar array, battery and radiator parameters of the built-in spacecraft, with their sources."""

from dataclasses import dataclass, replace
from typing import Literal

from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

STEFAN_BOLTZMANN_W_M2_K4 = 5.670374419e-8
"""The Stefan-Boltzmann constant, in W/(m^2 K^4)."""

ZERO_CELSIUS_K = 273.15
"""The temperature of 0 degrees Celsius, in kelvin."""

EARTH_INFRARED_W_M2 = 237.0
"""The Earth's mean outgoing infrared radiation, as measured by CERES."""

EARTH_VIEW_FACTOR = 0.25
"""Approximate fraction of a radiator's view that the Earth fills, flown edge-on in low orbit."""


@dataclass(frozen=True, slots=True)
class InitialConditions:
    """The state that a scenario gives a spacecraft at the time `at`. None means the default."""

    at: Instant
    charge: float | None = None
    """State of charge of the battery, from 0 to 1."""
    temperature_k: float | None = None


@dataclass(frozen=True, slots=True)
class Spacecraft:
    """The parameters of a spacecraft's solar array, battery and radiator.

    Power figures are as delivered to the loads, so converter losses are already accounted for.
    """

    name: str
    array_w: float
    """Power of the whole solar array in full sunlight."""
    bus_w: float
    """Power drawn by the spacecraft bus, meaning all loads that are never switched off."""
    work_w: float
    """Power drawn by the computers with all slots and GPUs busy at full speed."""
    battery_wh: float
    radiator_m2: float
    """The radiator's emitting area, counting both sides of a panel."""
    heat_capacity_j_k: float
    floor: float = 0.7
    """Fraction of the battery's capacity below which work may not discharge it.

    Cells that must survive about 5,500 eclipses a year for five years allow a depth of discharge of
    30 percent.
    """
    efficiency: float = 0.95
    """The battery's efficiency, applied once when charging and once when discharging."""
    emissivity: float = 0.9
    warm_k: float = 333.0
    """Temperature above which work is throttled."""
    hot_k: float = 353.0
    """The temperature limit. Work that would heat the spacecraft beyond it is not started."""
    speed_min: float = 0.4
    """Fraction of full speed to which work is throttled at `hot_k`."""
    shadow: Literal["cylinder", "cone"] = "cylinder"
    lamp_period_ns: Duration = 0
    """Period of a lamp that replaces the Sun for a node without an orbit. 0 means always lit."""
    lamp_night_ns: Duration = 0
    """Time for which the lamp that replaces the Sun is off at the start of each period."""
    other_heat_w: float = 0.0
    """Mean heat that the loads and the Earth's infrared do not explain, such as absorbed sunlight.

    It is negative if power leaves by another path than the radiator.
    """
    idle_w: float = 0.0
    """The part of `bus_w` that the computers draw when they are idle."""
    computer_k_w: float = 0.0
    """Thermal resistance from the computers to the structure, in kelvins per watt.

    With 0, the spacecraft is a single body. Otherwise the computers are a second, warmer body, to
    which `warm_k` and `hot_k` apply.
    """
    computer_lag_s: float = 0.0
    """Time constant with which the computers' temperature follows their load."""
    start: InitialConditions | None = None
    """The state at the start of a scenario, or None for the steady state of an idle spacecraft."""
    gpu_w: float = 0.0
    """The part of `work_w` that all GPUs together draw. The slots share the rest evenly."""

    @property
    def battery_j(self) -> float:
        return self.battery_wh * 3_600

    @property
    def floor_j(self) -> float:
        """The battery charge below which work may not discharge it, in joules."""
        return self.floor * self.battery_j

    @property
    def infrared_w(self) -> float:
        """The infrared power that the radiator absorbs from the Earth."""
        return self.emissivity * EARTH_INFRARED_W_M2 * EARTH_VIEW_FACTOR * self.radiator_m2

    @property
    def ambient_w(self) -> float:
        """The heat that the spacecraft receives besides that of its electrical loads."""
        return self.infrared_w + self.other_heat_w

    @property
    def radiance_w_k4(self) -> float:
        """The coefficient k in the radiator's law `power = k * temperature ** 4`."""
        return self.emissivity * STEFAN_BOLTZMANN_W_M2_K4 * self.radiator_m2

    @property
    def prompt_capacity_j_k(self) -> float:
        """The heat capacity that sets how fast the computers warm just after their load rises."""
        if not self.computer_k_w:
            return self.heat_capacity_j_k
        return 1 / (1 / self.heat_capacity_j_k + self.computer_k_w / self.computer_lag_s)

    def time_constant_s(self, temperature_k: float) -> float:
        """Return the time constant of the structure for small changes around a temperature."""
        return self.heat_capacity_j_k / (4 * self.radiance_w_k4 * temperature_k**3)

    def slot_w(self, slots: int) -> float:
        """Return the power drawn by one slot at full speed on a node with `slots` slots."""
        return (self.work_w - self.gpu_w) / max(1, slots)

    def speed(self, temperature_k: float) -> float:
        """Return the thermally throttled speed at a temperature, rounded to a tenth.

        The speed is 1 up to `warm_k` and falls linearly to `speed_min` at `hot_k`.
        """
        heat = (temperature_k - self.warm_k) / (self.hot_k - self.warm_k)
        return round(1 - (1 - self.speed_min) * min(1.0, max(0.0, heat)), 1)


SPACECRAFT = {
    craft.name: craft
    for craft in (
        # SpaceX's filing SAT-LOA-20260108-00016 gives 100 kW of computing per tonne. The battery is
        # assumed to be a tenth of the mass, so work must follow the Sun. The specific heat is that
        # of aluminium, 900 J/(kg K).
        Spacecraft("odc", 110e3, 3e3, 100e3, 20e3, radiator_m2=200, heat_capacity_j_k=0.9e6),
        # SpaceX AI1, as shown in June 2026: 120 kW of computing on average, an array of 150 kW, a
        # radiator of 110 m2, 70 kW per tonne. Its battery is unknown and is assumed as above.
        Spacecraft("ai1", 150e3, 5e3, 120e3, 35e3, radiator_m2=220, heat_capacity_j_k=1.8e6),
        # A 6U CubeSat of 8 kg with deployed panels, a 77 Wh battery (like GomSpace's BPX), a 25 W
        # computer (like NVIDIA's Jetson Orin Nano) and half of one side as its radiator.
        Spacecraft("cubesat", 40.0, 6.0, 25.0, 77.0, radiator_m2=0.05, heat_capacity_j_k=7_200),
        # A test bench that drains and heats quickly, under a lamp that is off for 20 s per minute.
        Spacecraft(
            "bench",
            40.0,
            2.0,
            20.0,
            0.2,
            radiator_m2=0.028,
            heat_capacity_j_k=2.0,
            lamp_period_ns=60 * SECOND,
            lamp_night_ns=20 * SECOND,
        ),
    )
}
"""The built-in spacecraft by name. The name "none" is not listed: it means mains power."""


def is_craft_file(craft: str) -> bool:
    """Return whether a `craft` setting is the path of a file, which has a dot or a slash."""
    return "." in craft or "/" in craft


def spacecraft_named(name: str) -> Spacecraft | None:
    """Return the built-in spacecraft called `name`, or None for "none" (mains power).

    The suffix ":cone", as in "odc:cone", selects the shadow model with a penumbra.

    Raises:
        InputError: "unknown-craft" if the name or the suffix is unknown.
    """
    if name == "none":
        return None
    kind, _, shadow = name.partition(":")
    if kind not in SPACECRAFT or shadow not in ("", "cone"):
        known = ", ".join(("none", *SPACECRAFT))
        message = (
            f"unknown spacecraft {name!r}; choose from {known} (add :cone for a penumbra), "
            "or give a file such as mine.toml"
        )
        raise InputError("unknown-craft", message)
    return replace(SPACECRAFT[kind], name=name, shadow="cone") if shadow else SPACECRAFT[kind]
