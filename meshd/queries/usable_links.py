"""The contacts that a path between two sites may use, and bounds on their lengths."""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.link_lengths import KnotStates, LengthBounds, link_length_bounds
from meshd.routing.shortest_path import NS_PER_KM


class UsableLinks(NamedTuple):
    """The contacts that paths between two given sites may use, as parallel arrays."""

    a: IntArray
    b: IntArray
    begin: IntArray
    finish: IntArray
    fibre_ns: IntArray
    """The constant delay of a terrestrial link, or -1 for any other link."""

    def lengths(
        self, motion: KnotStates, rows: IntArray, parts: tuple[float, float]
    ) -> LengthBounds:
        """Bound the lengths of some links over a part of a step, as `link_length_bounds` does.

        The length of a terrestrial link is the distance that light covers in a vacuum in its delay.
        """
        bounds = link_length_bounds(motion, self.a[rows], self.b[rows], parts)
        if (is_fibre := self.fibre_ns[rows] >= 0).any():
            length_km = self.fibre_ns[rows][is_fibre] / NS_PER_KM
            for column in (bounds.begin_km, bounds.finish_km, bounds.least_km, bounds.most_km):
                column[is_fibre] = length_km
            bounds.speed_km_s[is_fibre] = bounds.pull_km_s2[is_fibre] = 0.0
        return bounds


def usable_links(plan: ContactPlan, source: int, target: int) -> UsableLinks:
    """Return the plan's contacts, except those of sites that neither relay nor are an end."""
    ground = ~np.array(plan.relays)
    ground[[source, target]] = False
    rows = np.flatnonzero(~(ground[plan.a] | ground[plan.b]))
    a = plan.a[rows].astype(np.int64)
    b = plan.b[rows].astype(np.int64)
    fibre_ns = plan.fibre.delays_ns(a, b) if plan.fibre else np.full(rows.size, -1)
    return UsableLinks(a, b, plan.begin[rows], plan.finish[rows], fibre_ns)
