"""Conversions between ION and HDTN, checked second by second against models of both tools.

The models follow `rfx_insert_contact` and `rfx_insert_range` in ION's `ici/library/rfx.c`, and the
contact timer in HDTN's `module/router/src/router.cpp`.
"""

import json
import random
from itertools import permutations
from typing import Any

import pytest

from meshd.orbits.sky import parse_time
from meshd.queries.interchange.hdtn import is_hdtn, read_hdtn, write_hdtn
from meshd.queries.interchange.ion import read_ion, write_ion
from protocols.errors import InputError
from protocols.types import SECOND

NOW = parse_time("2026-06-28T12:00:00.25Z")
"""The time at which plans are read, which is not a whole second."""

Seconds = dict[tuple[int, int, int], tuple[int, int]]
"""The rate in bit/s and the light time of each (sender, receiver, second) that has a link."""


def converted(text: str, write: Any) -> tuple[str, list[str]]:
    imported = (read_hdtn if is_hdtn(text) else read_ion)(text, NOW)
    assert imported.refused == ()
    warnings: list[str] = []
    return "\n".join(write(imported.plan, imported.notation, warnings.append)), warnings


def hdtn_text(*rows: tuple[float, ...]) -> str:
    keys = ("source", "dest", "startTime", "endTime", "rateBitsPerSec", "owlt")
    return json.dumps({"contacts": [dict(zip(keys, row, strict=True)) for row in rows]})


def commands(text: str) -> list[str]:
    return [line for line in text.splitlines() if not line.startswith("#")]


def as_ion_loads(text: str) -> Seconds:
    """Load a plan as ION 4.1.3 does, and fail at any line that it would ignore."""
    contacts: dict[tuple[int, int], list[tuple[int, int, int]]] = {}
    ranges: dict[tuple[int, int], dict[int, tuple[int, int]]] = {}
    for _, kind, *words in map(str.split, commands(text)):
        start, stop, a, b, value = (int(float(word)) for word in words)
        assert start < stop and a and b
        if kind == "contact":
            own = contacts.setdefault((a, b), [])
            assert all(begin > stop or end < start for begin, end, _ in own)
            own.append((start, stop, 8 * value))
            continue
        if a > b:
            ranges.get((a, b), {}).pop(start, None)  # It replaces an imputed range.
        for ends in [(a, b), (b, a)] if a < b else [(a, b)]:
            known = ranges.setdefault(ends, {})
            assert all(begin >= stop or end <= start for begin, (end, _) in known.items())
            known[start] = stop, value
    light = {
        (*ends, second): value
        for ends, known in ranges.items()
        for start, (stop, value) in known.items()
        for second in range(start, stop)
    }
    return {
        (*ends, second): (rate, light[*ends, second])
        for ends, own in contacts.items()
        for start, stop, rate in own
        for second in range(start, stop)
    }


def as_hdtn_runs(text: str) -> Seconds:
    """Play the events of a plan by time and then in the order of the file. Any end downs a link."""
    events: dict[int, list[tuple[Any, bool]]] = {}
    for entry in json.loads(text)["contacts"]:
        events.setdefault(entry["startTime"], []).append((entry, True))
        events.setdefault(entry["endTime"], []).append((entry, False))
    links: dict[tuple[int, int], Any] = {}
    seconds: Seconds = {}
    for second in range(min(events), max(events)):
        for entry, is_up in events.get(second, ()):
            values = entry["rateBitsPerSec"], entry["owlt"]
            links[entry["source"], entry["dest"]] = values if is_up else None
        seconds |= {(*ends, second): values for ends, values in links.items() if values}
    return seconds


def random_plan(rng: random.Random, rates: tuple[int, ...]) -> tuple[str, Seconds]:
    """Return a late plan whose contacts often touch and overlap, and the links that it means."""
    pairs = list(permutations(rng.sample((2, 10, 102, 9_999, 2_000_000_000), 3), 2))
    rows = []
    seconds: Seconds = {}
    for era in (600, 700):  # Light times differ between the directions, and change at 700 s.
        light = {pair: rng.randrange(3) for pair in pairs}
        for pair in rng.choices(pairs, k=14):
            start, stop = sorted(rng.sample(range(era, era + 101, 10), 2))
            rate = rng.choice(rates)
            rows.append((*pair, start, stop, rate, light[pair]))
            for second in range(start, stop):
                own = rate, light[pair]
                seconds[*pair, second] = max(own, seconds.get((*pair, second), own))
    rng.shuffle(rows)
    return hdtn_text(*rows), seconds


@pytest.mark.parametrize("seed", range(30))
def test_a_round_trip_keeps_every_node_second_rate_and_light_time(seed: int) -> None:
    """Only the last or first second of the slower of two touching contacts may go."""
    text, meant = random_plan(random.Random(seed), (800, 8_000, 16_000) if seed % 2 else (8_000,))
    assert as_hdtn_runs(converted(text, write_hdtn)[0]) == meant

    def gives_way(a: int, b: int, second: int) -> bool:
        beside = (meant.get((a, b, second + step), (0, 0))[0] for step in (-1, 1))
        return max(beside) > meant[a, b, second][0]

    kept = {key: values for key, values in meant.items() if not gives_way(*key)}
    ion, warnings = converted(text, write_ion)
    assert as_ion_loads(ion) == kept
    assert bool(warnings) == (kept != meant)
    back, warnings = converted(ion, write_hdtn)
    assert as_hdtn_runs(back) == kept and not warnings
    assert as_ion_loads(converted(back, write_ion)[0]) == kept


@pytest.mark.parametrize(
    ("head", "span", "start", "epoch"),
    [
        ([], "+600 +900", 600, None),
        (["@ 2026/01/01-00:00:00"], "+600 +900", 600, "2026-01-01T00:00:00.000Z"),
        ([], "2027/01/15-08:00:00 2027/01/15-08:05:00", 1_800_000_000, None),
    ],
)
def test_a_late_plan_keeps_its_time_base(
    head: list[str], span: str, start: int, epoch: str
) -> None:
    lines = [*head, f"a contact {span} 7 30 1000", f"a range {span} 7 30 2.000000000"]
    text, _ = converted("\n".join(["# node 30: London", *lines]), write_hdtn)
    plan = json.loads(text)
    (entry,) = plan["contacts"]
    assert (entry["source"], entry["dest"], plan["names"]["30"]) == (7, 30, "London")
    assert (entry["startTime"], entry["endTime"], plan.get("epoch")) == (start, start + 300, epoch)
    assert commands(converted(text, write_ion)[0]) == lines


def test_a_range_for_the_way_back_applies_only_while_it_lasts() -> None:
    text = "a contact +0 +30 2 1 9\na range +0 +30 1 2 1\na range +10 +20 2 1 3"
    plan = read_ion(text, 0).plan
    assert [plan.light_time_ns(1, 0, s * SECOND) // SECOND for s in (5, 15, 25)] == [1, 3, 1]


def test_a_slower_contact_of_one_second_gives_way_entirely() -> None:
    text = hdtn_text((1, 2, 0, 1, 8, 0), (1, 2, 1, 5, 80, 0), (1, 2, 5, 6, 8, 0))
    ion, (warning,) = converted(text, write_ion)
    assert as_ion_loads(ion) == {(1, 2, second): (80, 0) for second in range(1, 5)}
    assert warning.endswith("1 to 2 at +1, 1 to 2 at +5")


def test_fractions_of_a_second_are_cut_with_a_warning_but_leave_no_gap() -> None:
    text = hdtn_text((1, 2, 0.5, 4.5, 8, 0), (1, 2, 4.5, 9, 8, 0))
    ion, warnings = converted(text, write_ion)
    assert commands(ion)[0] == "a contact +1 +9 1 2 1"
    assert warnings == ["contacts are shortened to whole seconds: 1 to 2"]


@pytest.mark.parametrize(
    ("row", "write", "why"),
    [
        ((0, 2, 0, 9), write_ion, "renumber 0 "),
        ((1, 2**31, 0, 9), write_hdtn, "renumber 2147483648 "),
        ((1, 2, 2**31, 2**31 + 9), write_hdtn, "a contact starts later"),
    ],
)
def test_a_number_that_the_tool_cannot_read_is_refused(row: Any, write: Any, why: str) -> None:
    with pytest.raises(InputError, match=why):
        converted(hdtn_text((*row, 8, 0)), write)


def test_an_end_beyond_31_bits_is_announced() -> None:
    text = hdtn_text((1, 2, 0, 2**31, 8, 0))
    written, (warning,) = converted(text, write_hdtn)
    assert json.loads(written)["contacts"][0]["endTime"] == 2**31 - 1 and "end then" in warning
    assert "2038" in converted(text, write_ion)[1][0]
