"""Finds the link settings that have no effect with a constellation and the other settings.

Commands, studies, daemons and scenarios all take their warnings from `UNUSED_SETTINGS`. Settings
that are invalid, or that a lattice does not model, are refused by `policy_with` instead.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sky import Sky


@dataclass(frozen=True, slots=True)
class SettingUse:
    """The circumstances that decide whether a link setting has an effect."""

    sky: Sky
    policy: LinkPolicy
    adds_stations: bool = False
    """Whether places on the ground may be added later, so that a lack of them proves nothing."""

    def why_unused(self, name: str) -> str:
        """Return why the `LinkPolicy` field of this name has no effect, or "" if it has one."""
        rows = (row for row in UNUSED_SETTINGS if name in row.names.split())
        return next((row.reason for row in rows if row.applies(self)), "")

    def warnings(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return a warning for each of the named `LinkPolicy` fields that has no effect."""
        return tuple(
            f"the link setting {name.removesuffix('_ns')} has no effect: {reason}"
            for name in names
            if (reason := self.why_unused(name))
        )


class UnusedSettings(NamedTuple):
    """A combination in which some link settings have no effect."""

    names: str
    """The names of `LinkPolicy` fields, separated by spaces."""
    applies: Callable[[SettingUse], object]
    reason: str


def _is_same_in_all_versions(use: SettingUse) -> bool:
    codes = {replace(use.policy, rules=rules).code for rules in range(1, SKY_RULES + 1)}
    return len(codes) == 1 and not use.sky.has_own_satellites


UNUSED_SETTINGS = (
    UnusedSettings(
        "ground antennas ground_rate_bps uplink_rate_bps downlink_rate_bps min_elevation_deg"
        " ground_range_max_km",
        lambda use: not use.sky.stations and not use.adds_stations,
        "there are no stations",
    ),
    UnusedSettings(
        "terrestrial_rate_bps",
        lambda use: len(use.sky.stations) < 2 and not use.adds_stations,
        "there are fewer than two stations",
    ),
    UnusedSettings(
        "ground_rate_bps",
        lambda use: use.policy.uplink_rate_bps and use.policy.downlink_rate_bps,
        "uplink_rate_bps and downlink_rate_bps replace it",
    ),
    UnusedSettings(
        "terminals cross_plane_latitude_max_deg grazing_altitude_km isl_range_max_km"
        " isl_range_min_km slew_max_deg_s sun_exclusion_deg acquisition_ns isl_rate_bps"
        " isl_full_rate_km tick_ns",
        lambda use: use.policy.isl == "none",
        "with the link policy none, the satellites have no lasers",
    ),
    UnusedSettings(
        "min_elevation_deg",
        lambda use: use.policy.ground_range_max_km is not None,
        "ground_range_max_km replaces it",
    ),
    UnusedSettings(
        "antennas",
        lambda use: use.policy.ground == "all" and not use.sky.booked.stations,
        "a station without bookings links to every satellite in view; "
        "set ground to highest, longest or fair",
    ),
    UnusedSettings(
        "terminals isl_range_min_km tick_ns",
        lambda use: use.policy.isl in ("plus-grid", "listed"),
        "the link policies plus-grid and listed have fixed pairs of satellites; "
        "set isl to fitted or nearest",
    ),
    UnusedSettings(
        "tick_ns",
        lambda use: use.policy.isl == "own",
        "step sets how often your link function is called",
    ),
    UnusedSettings(
        "rules",
        _is_same_in_all_versions,
        "the versions differ only for catalogues and for other link settings",
    ),
    UnusedSettings(
        "age_margin",
        lambda use: use.sky.satellites.epochs() is None,
        "the orbits of this constellation do not age",
    ),
)
"""The combinations in which settings have no effect. A setting gets the reason of its first."""
