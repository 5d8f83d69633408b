"""Routes and contacts of a lattice with planned outages, against a contact plan with the same."""

import pytest

from meshd.orbits.contacts.interruptions import Interruption, interrupted
from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.orbits.lattice import Avoid, PathFinder
from meshd.orbits.sky.timescale import format_time
from meshd.queries.lattice_predictor import LatticePredictor
from meshd.queries.query import RouteQuery
from protocols.errors import MeshError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from tests.orbits.lattice.whole_graph import START, lattice_of

BEGIN = START + 1_300 * MILLISECOND
"""The start of the tests' outages, which is not a whole second."""


@pytest.mark.parametrize("lasers_only", [False, True])
def test_contacts_are_cut_as_in_a_contact_plan(lasers_only: bool) -> None:
    lattice = lattice_of("kuiper")
    site = lattice.peers_of(lattice.index_of("Nairobi"), START)[0]
    peer = min(lattice.peers_of(site, START))
    end = START + MINUTE
    outages = (
        Interruption(site, BEGIN, BEGIN + 9 * SECOND, lasers_only),
        Interruption(site, BEGIN + SECOND, BEGIN + 2 * SECOND, False),
        Interruption(peer, BEGIN + 30 * SECOND, end + MINUTE, False),
    )
    rows = [
        (site, contact.peer, contact.begin, contact.finish)
        for contact in lattice.contacts_of(site, START, end)
    ]
    plan = plan_from_contacts(lattice.sky.kinds, rows, MILLISECOND, (START, end))
    found = LatticePredictor(lattice, outages).contacts_of(site, START, end)
    expected = interrupted(plan, outages).contacts_of(site)
    assert sorted(contact[:3] for contact in found) == sorted(contact[:3] for contact in expected)
    assert len(found) > len(rows)


@pytest.mark.parametrize("by", ["delay", "stable"])
def test_a_route_leaves_a_relay_when_its_outage_begins(by: str) -> None:
    finder = PathFinder(lattice_of("kuiper"))
    ends = finder.lattice.index_of("Nairobi"), finder.lattice.index_of("Lima")
    relay = finder.find(*ends, START).sites[2]
    outages = (Interruption(relay, BEGIN, BEGIN + MINUTE, True),)
    predictor = LatticePredictor(finder.lattice, outages)
    window = START, START + 3 * SECOND
    before = predictor.route(ends, window, RouteQuery(explain=True)).answer
    assert before["valid_until"] == format_time(BEGIN)
    assert "planned outage" in before["explain"]["ends"]["why"]
    found = predictor.timeline(ends, window, RouteQuery(timeline="3s", by=by))
    assert relay in found.shown.at(BEGIN - 1).path
    assert found.shown.at(BEGIN).path == finder.find(*ends, BEGIN, Avoid(sites=[relay])).sites
    assert "planned outage" in found.answer["changes"][1]["why"]


def test_an_end_that_is_out_has_no_route() -> None:
    finder = PathFinder(lattice_of("kuiper"))
    for name in ("Lima", finder.lattice.name_of(7)):
        ends = finder.lattice.index_of("Nairobi"), finder.lattice.index_of(name)
        outages = (Interruption(ends[1], BEGIN, BEGIN + MINUTE, False),)
        predictor = LatticePredictor(finder.lattice, outages)
        with pytest.raises(MeshError, match=f"{name} is avoided for a planned outage"):
            predictor.route(ends, (BEGIN, BEGIN + HOUR), RouteQuery())
        assert predictor.route(ends, (BEGIN + MINUTE, BEGIN + HOUR), RouteQuery()).answer["path"]
