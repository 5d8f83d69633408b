"""The record of a run's predicted and actual contacts, for a scenario with `[truth]`."""

from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import Instant
from sim.outcomes.outcome import PairContacts
from sim.scenario.topology import Topology


def contacts_until(setting: Topology, finish: Instant) -> tuple[PairContacts, ...]:
    """Return the contacts of each pair of nodes before `finish`, or nothing without a truth."""
    if setting.predicted is None or setting.truth is None:
        return ()
    predicted = _windows(setting.predicted, finish)
    actual = _windows(setting.truth, finish)
    nodes = frozenset(setting.names)
    return tuple(
        PairContacts(*pair, predicted.get(pair, []), actual.get(pair, []))
        for pair in sorted(predicted.keys() | actual.keys())
        if nodes.issuperset(pair)
    )


def _windows(
    plan: ContactPlan, end: Instant
) -> dict[tuple[str, str], list[tuple[Instant, Instant]]]:
    """Return the periods before `end` in which each pair of sites has contact without a gap."""
    found: dict[tuple[str, str], list[tuple[Instant, Instant]]] = {}
    for a, b, begin, finish, _ in plan.all_contacts():
        if begin < end:
            windows = found.setdefault((plan.names[a], plan.names[b]), [])
            since, until = windows.pop() if windows and begin <= windows[-1][1] else (begin, finish)
            windows.append((since, min(end, max(until, finish))))
    return found
