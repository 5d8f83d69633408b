"""Tests of reading and writing ION contact plans, against ION's rules and against tvgutil."""

import re
from itertools import pairwise
from typing import NamedTuple

import pytest
from tvgutil import contact_plan as tvg_plan
from tvgutil import tvg

from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.queries.interchange import ion
from meshd.queries.interchange.ion import read_ion, write_ion
from meshd.queries.timeline import timeline_of
from protocols.errors import InputError
from protocols.types import MINUTE, SECOND

T0 = parse_time("2026-06-28T12:00:00Z")
"""Reference time of the contact plans under test."""

CHAIN = """\
1 1 ''
a contact +0 +3600 1 2 100000
a contact +0 +3600 2 1 50000     # the way back is slower
a range +0 +3600 1 2 0.013
a contact +60 +120 2 3 100000
a contact +60 +120 3 2 100000
a range +0 +90 2 3 0.5
a range +90 +200 2 3 0.75
"""
"""An ION plan of three nodes in a chain. The second link is open from 60 s to 120 s."""


def test_a_plan_without_orbits_is_routed() -> None:
    loaded = read_ion(CHAIN, T0)
    plan = loaded.plan
    assert loaded.refused == ()
    assert loaded.cautions == ()
    assert plan.contacts_between(1, 0)[0].rate_bps == 400_000.0
    assert plan.names == ("1", "2", "3")
    assert (plan.start, plan.end) == (T0, T0 + 3600 * SECOND)
    contacts = plan.all_contacts()
    assert [
        (a, b, (begin - T0) // SECOND, (finish - T0) // SECOND, rate)
        for a, b, begin, finish, rate in contacts
    ] == [
        (0, 1, 0, 3600, 800_000.0),
        (1, 2, 60, 90, 800_000.0),
        (1, 2, 90, 120, 800_000.0),
    ]
    timeline = timeline_of(plan, (0, 2), (plan.start, plan.end))
    # The second time is a stop, not a duration: the contact of 2 and 3 ends at 120 s.
    assert [((s.begin - T0) // SECOND, s.path) for s in timeline.intervals] == [
        (0, ()),
        (60, (0, 1, 2)),
        (120, ()),
    ]
    lights = [plan.light_time_ns(1, 2, T0 + s * SECOND) for s in (60, 89, 90, 119)]
    assert lights == [500_000_000] * 2 + [750_000_000] * 2


def test_calendar_times_and_a_reference_time() -> None:
    text = """
    @ 2026/06/28-12:00:10
    a contact +0 2026/06/28-12:01:00 7 5 10
    a contact 2026/06/28-12:00:10 +50 5 7 10
    a range +0 +50 5 7 1
    """
    plan = read_ion(text, 0).plan
    assert plan.names == ("5", "7")
    assert (plan.start - T0, plan.end - T0) == (10 * SECOND, 60 * SECOND)


def test_a_range_from_the_higher_node_applies_to_one_direction() -> None:
    both = "a contact +0 +9 1 2 9\na contact +0 +9 2 1 9\n"
    plan = read_ion(both + "a range +0 +9 1 2 1\na range +0 +9 2 1 3", 0).plan
    assert [plan.light_time_ns(*ends, 0) // SECOND for ends in ((0, 1), (1, 0))] == [1, 3]
    alone = read_ion(both + "a range +0 +9 2 1 3", 0)
    assert alone.plan.light_time_ns(0, 1, 0) == 3 * SECOND
    assert "to one direction, but meshd applies it to both: lines 3" in alone.cautions[0]


@pytest.mark.parametrize("line", ["@ 28.06.2026", "@", "@2026/02/30-00:00:00"])
def test_an_unreadable_reference_refuses_the_whole_plan(line: str) -> None:
    with pytest.raises(InputError, match=r"line 1: .* count from this line"):
        read_ion(f"{line}\n{CHAIN}", T0)


def test_every_line_that_is_not_used_is_named() -> None:
    more = (
        "a contact +500 +600 2 3 9\nPlan of June\na contact +700 +800 2 3 0\na range +80 +95 2 3 1"
    )
    assert [each.line for each in read_ion(CHAIN + more, T0).refused] == [9, 10, 11, 12]


def test_rates_fit_32_bits_and_are_read_back_whole(iridium: ContactPlan) -> None:
    lines = list(write_ion(iridium))
    assert max(line.value for line in lines_of("\n".join(lines))) == 2**32 - 1
    assert max(map(len, lines)) < 256  # the buffer of ionadmin
    assert set(read_ion("\n".join(lines), 0).plan.rate_bps) == {10e9, 100e9}


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("a contact +0 +60 1 2", "too few fields"),
        ("a contact +60 +60 1 2 100", "stop"),
        ("a contact 0 +60 1 2 100", "not a time"),
        ("a contact 2026/02/30-00:00:00 +60 1 2 100", "no such day"),
        ("a contact +0 +60 ipn:1 2 100", "nodes must be numbers"),
        ("a contact +0 +60 1 2 fast", "not a number"),
        ("a contact +0 +60 1 2 nan", "out of range"),
        ("a contact +10 +20 1 2 100000", "overlaps"),
        ("a contcat +3600 +3700 1 2 100000", "'a contact'"),
        ("contact +3600 +3700 1 2 100000", "'a contact'"),
        ("d contact +0 1 2", "not supported"),
    ],
)
def test_a_bad_line_is_refused_with_its_number_and_the_rest_is_used(line: str, why: str) -> None:
    loaded = read_ion(CHAIN + line + "\n", T0)
    assert [item.line for item in loaded.refused] == [9]
    assert why in loaded.refused[0].reason
    assert loaded.plan.n_contacts == 3


def test_unscheduled_contacts_are_skipped() -> None:
    """Registrations, discoverable contacts and ION's other commands are ignored silently."""
    more = "a contact -1 -1 1 1 0\na contact 0 0 1 3 0\nl contact\na plan 2 ltp/2\ns\n"
    loaded = read_ion(CHAIN + more, T0)
    assert loaded.refused == () and loaded.plan.n_contacts == 3


def test_one_way_contacts_are_used_with_a_warning() -> None:
    loaded = read_ion(CHAIN + "a range +0 +60 1 9 1\na contact +0 +60 1 9 100\n", T0)
    assert loaded.refused == () and loaded.cautions[0].endswith("for a link: 1 to 9")
    assert loaded.plan.contacts_between(0, 3) and not loaded.plan.contacts_between(3, 0)
    for text in ("", "m horizon +0", "a contact +0 +60 1 1 100"):
        with pytest.raises(InputError):
            read_ion(text, T0)


class Line(NamedTuple):
    """A contact or range line, parsed independently of meshd's reader."""

    kind: str
    start: int
    stop: int
    source: int
    target: int
    value: float


def lines_of(text: str) -> list[Line]:
    pattern = r"^a (contact|range) \+(\d+) \+(\d+) (\d+) (\d+) ([\d.]+)$"
    matches = re.findall(pattern, text, re.MULTILINE)
    return [Line(kind, *map(int, numbers), float(value)) for kind, *numbers, value in matches]


@pytest.fixture(scope="module")
def iridium() -> ContactPlan:
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    return build_plan(sky, policy_for(sky), T0, T0 + 20 * MINUTE)


def test_written_plans_obey_ions_rules(iridium: ContactPlan) -> None:
    text = "\n".join(write_ion(iridium))
    assert "@ 2026/06/28-12:00:00" in text.splitlines()
    lines = lines_of(text)
    assert all(line.start < line.stop for line in lines)
    by_pair: dict[tuple[str, int, int], list[Line]] = {}
    for line in lines:
        by_pair.setdefault((line.kind, line.source, line.target), []).append(line)
    for (kind, source, target), rows in by_pair.items():
        # Lines of one pair do not overlap; ranges have n1 < n2 and apply in both directions.
        assert all(a.stop <= b.start for a, b in pairwise(sorted(rows)))
        assert source < target or kind == "contact"
        if kind == "contact":
            mirrored = [row._replace(source=target, target=source) for row in rows]
            assert by_pair["contact", target, source] == mirrored
            ranges = by_pair["range", min(source, target), max(source, target)]
            for row in rows:
                inside = [r for r in ranges if r.start < row.stop and row.start < r.stop]
                assert sum(r.stop - r.start for r in inside) == row.stop - row.start


def test_contacts_are_inside_the_true_ones_by_less_than_a_second(iridium: ContactPlan) -> None:
    lines = [x for x in lines_of("\n".join(write_ion(iridium))) if x.kind == "contact"]
    seen = 0
    for line in lines:
        begin = T0 + line.start * SECOND
        finish = T0 + line.stop * SECOND
        contact = iridium.open_contact(line.source - 1, line.target - 1, begin)
        assert contact is not None
        assert 0 <= begin - contact.begin < SECOND and 0 <= contact.finish - finish < SECOND
        assert line.value == min(contact.rate_bps / 8, 2**32 - 1)
        seen += 1
    assert seen == 2 * iridium.n_contacts


def test_tvgutil_builds_the_same_graph(iridium: ContactPlan) -> None:
    contacts = []
    lines = lines_of("\n".join(write_ion(iridium)))
    for row in (line for line in lines if line.kind == "contact"):
        low, high = sorted((row.source, row.target))
        delay = next(
            r.value
            for r in lines
            if (r.kind, r.source, r.target) == ("range", low, high) and r.start == row.start
        )
        contacts.append(
            tvg_plan.Contact.simple(
                str(row.source), str(row.target), row.start, row.stop, 8 * row.value, 0.0, delay
            )
        )
    graph = tvg.from_contact_plan(contacts, tvg_plan.Contact)
    pairs = {(a, b) for a, b in zip(iridium.a.tolist(), iridium.b.tolist(), strict=True)}
    assert len(graph.edges) == 2 * len(pairs)
    assert {str(site + 1) for pair in pairs for site in pair} == set(graph.vertices)


@pytest.mark.long
def test_a_written_plan_reads_back(iridium: ContactPlan) -> None:
    loaded = read_ion("\n".join(write_ion(iridium)), 0)
    assert loaded.refused == ()
    plan = loaded.plan
    site = {name: iridium.index_of(name) for name in plan.names}
    for at in range(T0 + SECOND, T0 + 20 * MINUTE, 37 * SECOND):
        pairs = {(site[plan.names[a]], site[plan.names[b]]) for a, b in plan.open_at(at)}
        assert pairs <= set(iridium.open_at(at))
        for a, b in sorted(pairs):
            ends = (plan.index_of(iridium.names[site]) for site in (a, b))
            light_ns = plan.light_time_ns(*ends, at)
            # At the highest closing speed, 14 km/s, the light time changes by 1.4 ms in 30 s.
            assert abs(light_ns - iridium.light_time_ns(a, b, at)) < 1_400_000


def test_confidence_below_1_is_never_ignored_in_silence() -> None:
    def lines(begin: int, confidence: str) -> str:
        span = f"+{begin} +{begin + 10}"
        return f"a contact {span} 1 2 1.0D+03 {confidence}\na contact {span} 2 1 1000 1.0\n"

    contacts = lines(0, "1") + lines(20, "0.5") + lines(40, "0") + lines(60, "80")
    imported = read_ion(f"{contacts}a range +0 +99 1 2 1\n", 0)
    assert len(imported.plan.contacts_between(0, 1)) == 2
    assert imported.cautions[1:] == (
        "contacts with a confidence below 1 are taken as certain: lines 3",
    )
    assert [item.line for item in imported.refused if "confidence" in item.reason] == [5, 7]


def test_a_contact_in_low_orbit_has_one_range(iridium: ContactPlan) -> None:
    kinds = [line.kind for line in lines_of("\n".join(write_ion(iridium)))]
    assert kinds.count("range") == iridium.n_contacts


def test_joined_ranges_read_back_in_both_directions() -> None:
    spans = ("+0 +3 1 2 0.25", "+3 +6 1 2 0.5", "+3 +6 2 1 0.75", "+6 +9 1 2 1.5")
    given = "a contact +0 +9 1 2 9\na contact +0 +9 2 1 9\n"
    given += "".join(f"a range {span}\n" for span in spans)
    text = "\n".join(write_ion(read_ion(given, T0).plan))
    ranges = [line[1:] for line in lines_of(text) if line.kind == "range"]
    assert ranges == [(0, 6, 1, 2, 0.5), (0, 6, 2, 1, 0.75), (6, 9, 1, 2, 1.5)]
    back = read_ion(text, T0)
    assert back.cautions == ()
    for ends, lights in {(0, 1): [0.25, 0.5, 1.5], (1, 0): [0.25, 0.75, 1.5]}.items():
        found = [back.plan.light_time_ns(*ends, T0 + s * SECOND) / SECOND for s in (0, 3, 6)]
        assert found == lights


def test_an_edited_range_overrides_its_comments() -> None:
    text = "\n".join(write_ion(read_ion(CHAIN, T0).plan))
    edited = read_ion(text.replace("a range +60 +120 2 3 0.75", "a range +60 +120 2 3 2.00"), T0)
    assert edited.plan.light_time_ns(1, 2, T0 + 60 * SECOND) == 2 * SECOND
    assert "do not add up to a range" in edited.cautions[0]


def test_many_ranges_name_ions_memory_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ion, "RANGES_WITHOUT_WARNING", 1)
    warnings: list[str] = []
    list(write_ion(read_ion(CHAIN, T0).plan, warn=warnings.append))
    assert warnings[0].startswith("2 ranges") and "wmSize" in warnings[0]
