"""Trains of satellites in polar orbits, which compete for the antennas of one station."""

from dataclasses import replace

from meshd.orbits.contacts import ContactPlan, LinkPolicy
from meshd.orbits.sky import Elements, GroundStation, Sky, parse_time, sky_from_catalog
from meshd.orbits.sky.elements import make_catalog

T0 = parse_time("2026-06-28T12:00:00Z")
"""The epoch of the elements, and the start of the plans."""

POLE = GroundStation("Pole", 88.0, 15.0)
"""A station that sees every pass of a polar orbit."""

FAIR = LinkPolicy(isl="none", ground="fair", min_elevation_deg=10.0)
"""The policy under test, with one antenna."""


def train(name: str, count: int, apart_deg: float, turns: float, first_deg: float = 0.0):
    """Return satellites that follow each other in a polar orbit of `turns` revolutions a day."""
    return [
        Elements(f"{name}{n}", 0, T0, 90.0, 0.0, 1e-4, 0.0, first_deg + n * apart_deg, turns)
        for n in range(count)
    ]


def sky_with(satellites: list[Elements]) -> Sky:
    numbered = (replace(each, norad_id=n + 1) for n, each in enumerate(satellites))
    return sky_from_catalog(make_catalog(enumerate(numbered)), [POLE])


def named(plan: ContactPlan, start: int, end: int) -> set[tuple[str, int, int]]:
    return {
        (plan.names[a], max(begin, start), min(finish, end))
        for a, _, begin, finish, _ in plan.all_contacts()
        if begin < end and finish > start
    }
