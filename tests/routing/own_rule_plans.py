"""Builds contact plans of a sample sky under a user's link policy."""

from meshd.orbits.contacts import ContactPlan, build_plan, policy_with
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.cities import find_city
from meshd.routing.own_rule import check_rule
from protocols.types import MINUTE

NOON = parse_time("2026-01-01T12:00:00Z")
"""Start of the contact plans under test."""

SKY = sky_from_preset("iridium", [find_city("London"), find_city("Tokyo")])
"""The Iridium constellation with ground stations in London and Tokyo."""

LONDON = 66
"""Site number of London in `SKY`."""

TOKYO = 67
"""Site number of Tokyo in `SKY`."""

LOW = {"min_elevation_deg": 8.2}
"""Link policy setting for Iridium's low minimum elevation."""


def plan_by(minutes: tuple[int, int] = (0, 5), **rules: object) -> ContactPlan:
    start, end = (NOON + each * MINUTE for each in minutes)
    return check_rule(build_plan(SKY, policy_with(SKY, LOW | rules), start, end))
