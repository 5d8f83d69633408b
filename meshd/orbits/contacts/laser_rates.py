"""Laser rates that follow the distance between two satellites.

By Friis's equation, the received power falls with the square of the distance. A receiver needs a
fixed number of photons for each bit, so the rate falls likewise once the power no longer suffices
for the terminal's full rate. Like a modem with adaptive coding, a link steps through fixed rates.
Each step is a contact of its own, since a contact has one rate.
"""

import numpy as np

from meshd.orbits.contacts.plan import ContactColumns
from meshd.orbits.contacts.trajectory import Trajectory

STEP_DB = 1.0
"""Ratio of one rate to the next lower one, in decibels. A link wastes at most 21% of its budget."""

_PIECES_AT_ONCE = 200_000
"""Number of pieces of contacts whose lengths are computed in one batch."""


def by_distance(
    contacts: ContactColumns, trajectory: Trajectory, full_rate_km: float
) -> ContactColumns:
    """Split laser contacts wherever their rate changes, and lower the rates accordingly.

    In each sampling step of the trajectory, a link has the highest rate that the distances at both
    ends of the step allow. The result therefore does not depend on the plan's window.

    Args:
        contacts: The contacts, with their full rates.
        full_rate_km: The greatest distance at which a link has its full rate.
    """
    pieces = int((contacts.finish - contacts.begin).sum()) // trajectory.step_ns
    batches = np.array_split(np.arange(contacts.a.size), 1 + pieces // _PIECES_AT_ONCE)
    parts = [
        _split(ContactColumns._make(column[rows] for column in contacts), trajectory, full_rate_km)
        for rows in batches
    ]
    return ContactColumns(*map(np.concatenate, zip(*parts, strict=True)))


def _split(contacts: ContactColumns, trajectory: Trajectory, full_rate_km: float) -> ContactColumns:
    step_ns = trajectory.step_ns
    first = contacts.begin // step_ns
    counts = -(-contacts.finish // step_ns) - first
    row = np.repeat(np.arange(counts.size), counts)
    within = np.arange(row.size) - np.repeat(np.cumsum(counts) - counts, counts)
    begin = (first[row] + within) * step_ns
    squares = []
    for at in (begin, begin + step_ns):
        here, there = (trajectory.site_positions_km(end[row], at) for end in contacts[:2])
        squares.append(((here - there) ** 2).sum(axis=1))
    excess = np.fmax(np.fmax(*squares) / full_rate_km**2, 1.0)
    steps = np.ceil(10 * np.log10(excess) / STEP_DB)
    is_first = (within == 0) | (np.diff(steps, prepend=0) != 0)
    is_last = np.roll(is_first, -1)
    own = row[is_first]
    # Single precision hides the last bit of the power, which may differ between CPUs.
    share = (10 ** (-steps[is_first] * STEP_DB / 10)).astype(np.float32)
    return ContactColumns(
        a=contacts.a[own],
        b=contacts.b[own],
        begin=np.maximum(begin[is_first], contacts.begin[own]),
        finish=np.minimum(begin[is_last] + step_ns, contacts.finish[own]),
        rate_bps=contacts.rate_bps[own] * share,
    )
