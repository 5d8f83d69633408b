"""HDTN's contact plans, one-way contacts and ties, against a brute-force search."""

import json
import lzma
import random
from itertools import permutations
from typing import Any

import pytest

from meshd.orbits.contacts import build_plan, policy_with
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.queries.answer import link_json, plan_links
from meshd.queries.interchange import hdtn
from meshd.queries.interchange.hdtn import read_hdtn, write_hdtn
from meshd.queries.interchange.imported import two_way
from meshd.queries.interchange.ion import read_ion, write_ion
from meshd.queries.plan_predictor import PlanPredictor, transfer_json
from meshd.queries.query import RouteQuery
from meshd.routing.fewest_hops import fewest_hops
from protocols.errors import InputError, MeshError
from protocols.types import MINUTE, SECOND
from tests import outside_data

T0 = WALKER_EPOCH
NASA_PLANS = outside_data.path("data/hdtn")
"""The folder with copies of the plans in HDTN's `module/router/contact_plans`, if there is one."""

Entry = dict[str, Any]


def _entry(source: int, dest: int, start: int = 0, end: int = 100, **more: Any) -> Entry:
    times = {"startTime": start, "endTime": end, "rateBitsPerSec": 8_000, "owlt": 1}
    return {"source": source, "dest": dest, **times, **more}


def _text(*entries: Any) -> str:
    return json.dumps({"contacts": entries})


def _brute_force(entries: list[Entry], source: int, at: int, size_bytes: int) -> dict[int, Any]:
    """Return each node's (earliest arrival, fewest hops), by trying every contact at every hop."""
    best = {source: (at, 0)}
    reached = {source: at}
    for hops in range(1, len({entry["dest"] for entry in entries}) + 1):
        before = dict(reached)
        for entry in entries:
            if entry["source"] in before:
                depart = max(before[entry["source"]], entry["startTime"] * SECOND)
                sent = depart + size_bytes * 8 * SECOND // entry["rateBitsPerSec"]
                arrive = sent + entry["owlt"] * SECOND
                fits = depart < entry["endTime"] * SECOND >= sent
                if fits and arrive < reached.get(entry["dest"], arrive + 1):
                    reached[entry["dest"]] = arrive
                    best[entry["dest"]] = arrive, hops
        if reached == before:
            break
    return best


def _check_against_brute_force(text: str, sizes: tuple[int, ...], sources_max: int = 99) -> None:
    entries = json.loads(text)["contacts"]
    plan = read_hdtn(text, 0).plan
    for source in range(plan.n_sites)[:: 1 + plan.n_sites // sources_max]:
        for at, size_bytes in zip((0, plan.end // 3), sizes, strict=True):
            expected = _brute_force(entries, int(plan.names[source]), at, size_bytes)
            for target, name in enumerate(plan.names):
                path = fewest_hops(plan, (source, target), at, size_bytes)
                found = None if path is None else (path[-1].arrive if path else at, len(path))
                assert found == expected.get(int(name))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_random_plans_give_the_earliest_arrival_in_the_fewest_hops(seed: int) -> None:
    rng = random.Random(seed)
    light = {pair: rng.randrange(3) for pair in permutations(range(1, 9), 2)}
    entries = []
    for pair in rng.choices(sorted(light), k=45):
        start = rng.randrange(0, 200, 10)
        more = {"owlt": light[pair], "rateBitsPerSec": rng.choice((1_000, 8_000))}
        entries.append(_entry(*pair, start, start + rng.randrange(5, 120), **more))
    _check_against_brute_force(_text(*entries), (0, 2_000) if seed % 2 else (2_000, 0))


@pytest.mark.long
@pytest.mark.extended
@outside_data.needs("data/hdtn/*.json*")
def test_nasas_plans_give_the_earliest_arrival_in_the_fewest_hops() -> None:
    for path in sorted(NASA_PLANS.iterdir()):
        data = lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()
        _check_against_brute_force(data.decode(), (0, 125_000), sources_max=4)


def test_a_one_way_path_has_no_round_trip_and_a_warning() -> None:
    imported = read_hdtn(_text(_entry(1, 2), _entry(2, 1), _entry(2, 3)), T0)
    assert imported.cautions == (
        "queries use one-way contacts, but daemons need both directions for a link: 2 to 3",
    )
    predictor = PlanPredictor(imported.plan)
    window = T0, T0 + MINUTE
    answer = predictor.route((0, 2), window, RouteQuery(k=2, explain=True)).answer
    assert (answer["path"], answer["one_way_ms"], answer["rtt_ms"]) == (["1", "2", "3"], 2e3, None)
    assert [(row["hops"], row["rtt_ms"]) for row in answer["alternatives"]] == [(2, None)]
    (change,) = predictor.route((0, 2), window, RouteQuery(timeline="1m")).answer["changes"]
    assert (change["hops"], change["rtt_ms"]) == (2, None)
    with pytest.raises(MeshError, match="no route"):
        predictor.route((2, 0), window, RouteQuery())
    (link,) = (link_json(row, "3", "") for row in plan_links(imported.plan, "3", *window))
    assert (link["send_bps"], link["receive_bps"]) == (0, 8_000)


def test_a_round_trip_may_return_on_another_path() -> None:
    plan = read_hdtn(_text(_entry(1, 2), _entry(2, 3), _entry(3, 1, owlt=5)), T0).plan
    assert PlanPredictor(plan).route((0, 2), (T0, plan.end), RouteQuery()).answer["rtt_ms"] == 7e3


def test_a_transfer_names_the_rate_of_the_overlapping_contact_that_it_uses() -> None:
    plan = read_hdtn(_text(_entry(1, 2, 0, 2, rateBitsPerSec=16_000), _entry(1, 2)), T0).plan
    rates = [transfer_json(plan, (0, 1), T0, size)["hops"][0]["rate_bps"] for size in (99, 9_000)]
    assert rates == [16_000, 8_000]


def test_two_way_keeps_the_common_time_at_the_lower_rate() -> None:
    text = _text(_entry(1, 2, 0, 60), _entry(2, 1, 20, 90, rateBitsPerSec=5), _entry(2, 3))
    contacts = list(two_way(read_hdtn(text, 0).plan).all_contacts())
    assert contacts == [(0, 1, 20 * SECOND, 60 * SECOND, 5)]


def test_ion_takes_overlapping_and_one_way_contacts_without_loss() -> None:
    text = _text(_entry(1, 2, 0, 60), _entry(1, 2, 30, 80), _entry(2, 1, 70, 90))
    again = read_ion("\n".join(write_ion(read_hdtn(text, T0).plan)), 0)
    seconds = {(0, 1): 0, (1, 0): 0}
    for a, b, begin, finish, _ in again.plan.directed_contacts():
        seconds[a, b] += (finish - begin) // SECOND
    assert again.refused == () and seconds == {(0, 1): 80, (1, 0): 20}


def test_a_written_plan_has_whole_numbers_and_reads_back() -> None:
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    rules = {"isl": "none", "uplink_rate_bps": 2e6, "terrestrial_rate_bps": 1e9}
    plan = build_plan(sky, policy_with(sky, rules), T0, T0 + 20 * MINUTE)
    text = "\n".join(write_hdtn(plan))
    entries = json.loads(text)["contacts"]
    assert all(type(entry[key]) is int for entry in entries for key in (*_entry(1, 2), "contact"))
    imported = read_hdtn(text, 0)
    assert (imported.refused, imported.cautions) == ((), ())
    again = imported.plan
    assert again.n_contacts == plan.n_contacts
    for a, b, begin, finish, rate_bps in again.directed_contacts():
        ends = plan.index_of(again.names[a]), plan.index_of(again.names[b])
        true = plan.open_contact(*ends, begin)
        assert true is not None and true.rate_bps == rate_bps
        assert begin - true.begin < SECOND and 0 <= true.finish - finish < SECOND
        middle = (true.begin + true.finish) // 2
        assert again.light_time_ns(a, b, begin) == plan.light_time_ns(*ends, middle)


def test_a_plan_that_is_read_and_written_keeps_its_node_numbers_and_times() -> None:
    entry = _entry(102, 7, 5, 9)
    (written,) = json.loads("".join(write_hdtn(read_hdtn(_text(entry), T0 + 1).plan)))["contacts"]
    assert entry.items() <= written.items()


def test_the_other_spellings_that_hdtn_accepts_are_read() -> None:
    old = {"source": "1", "dest": "2", "startTime": "5", "endTime": 9, "rate": 3}
    imported = read_hdtn(_text(old, _entry(2, 1, 5, 9, rateBitsPerSec=0)), T0)
    plan = imported.plan
    assert (plan.start, plan.begin[0] - T0) == (T0, 5 * SECOND)
    assert (plan.rate_bps[0], plan.back_bps[0], plan.light_time_ns(0, 1, T0)) == (3e6, 1e9, 0)
    assert "without a rate get 1 Gb/s: entries 2" in imported.cautions[0]
    unix = read_hdtn(_text(_entry(1, 2, 1_800_000_001, 1_800_000_009)), T0).plan
    assert unix.start == 1_800_000_001 * SECOND


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        (_entry(1, 3, 5, 5), "must be after"),
        (_entry(3, 3), "same node"),
        (_entry(1, 3, owlt=-1), "owlt"),
        (_entry(1, 3, owlt="nan"), "owlt"),
        (_entry(1, 2, 50, 150, owlt=2), "another light time"),
        ({"source": 1, "startTime": 0, "endTime": 9}, "dest"),
        (None, "object"),
    ],
)
def test_a_bad_contact_is_named_and_the_rest_is_used(entry: Any, why: str) -> None:
    imported = read_hdtn(_text(_entry(1, 2), entry), T0)
    (refused,) = imported.refused
    assert refused.name == "entry 2 of the contacts" and why in refused.reason
    assert imported.plan.n_contacts == 1


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("{", "bad-plan"),
        ("[]", "bad-plan"),
        (_text(), "empty-plan"),
        (_text(*[_entry(1, 2)] * 3), "plan-too-large"),
    ],
)
def test_an_unusable_file_is_refused(text: str, code: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hdtn, "CONTACTS_MAX", 2)
    with pytest.raises(InputError) as raised:
        read_hdtn(text, T0)
    assert raised.value.code == code


def test_a_file_that_no_contact_holds_arrives_in_pieces() -> None:
    plan = read_hdtn(_text(_entry(1, 2, 0, 10), _entry(1, 2, 50, 60)), T0).plan
    answer = PlanPredictor(plan).route((0, 1), (T0, plan.end), RouteQuery(size="15kB")).answer
    pieces = answer["transfer"]["in_pieces"]
    assert answer["transfer"]["arrive"] is None and pieces["takes_s"] == 56
    assert [leg["size_bytes"] for leg in pieces["legs"]] == [10_000, 5_000]
