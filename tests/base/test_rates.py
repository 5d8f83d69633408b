"""Every file takes a data rate with a unit, and rates are printed in a unit that suits them."""

import json
import re

import msgspec
import pytest

from meshd.base.intake.key_faults import with_units_as_numbers
from meshd.base.units import format_rate, parse_rate
from meshd.cli.route import _print_transfer
from meshd.host.config import Config, load_config
from meshd.host.jobfiles.read import Job
from meshd.local.layout import read_layout
from meshd.orbits.contacts.access_profile import AccessProfile
from meshd.orbits.contacts.link_policy import LinkPolicy, rules_of
from meshd.queries.interchange.hdtn import read_hdtn
from meshd.queries.interchange.ion import read_ion
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.errors import InputError
from sim.research.fleet.assumptions import DEFAULTS, parse_assumptions
from sim.research.path_trace import read_trace
from sim.scenario.files import parse_scenario
from sim.scenario.overrides import with_overrides
from sim.scenario.schema import Scenario

TWO_MEGABITS = {"bps": 2e6, "mbps": 2, "gbps": 0.002}
LAB = 'members = ["a", "b"]\ncables = [{ between = ["a", "b"], rate_bps = "2Mb/s" }]\n'
FRACTIONS = {("Disturb", "rate"), ("Truth", "rate")}


def rate_keys(keys):
    """Return the keys whose names suggest a data rate, each with the number that 2 Mb/s is."""
    pattern = r"(bps|bandwidth|(\b|_|bit)rate|(bits?|bytes|[kmg]b)_(per_)?s(ec)?)$"
    return {key: TWO_MEGABITS.get(key.split("_")[-1]) for key in keys if re.search(pattern, key)}


def documents(kind):
    """Yield, for each rate key within a type, data with "2Mb/s" there and what it must become."""
    types = msgspec.inspect
    match kind:
        case types.StructType():
            tag = {kind.tag_field: kind.tag} if kind.tag else {}
            for field in kind.fields:
                key = field.encode_name
                pairs = list(documents(field.type))
                is_text = isinstance(field.type, types.StrType)
                if not is_text and (kind.cls.__name__, key) not in FRACTIONS:
                    pairs += [("2Mb/s", number) for number in rate_keys([key]).values()]
                yield from ((tag | {key: a}, tag | {key: b}) for a, b in pairs)
        case types.UnionType():
            for member in kind.types:
                yield from documents(member)
        case types.Metadata():
            yield from documents(kind.type)
        case types.CollectionType():
            yield from (([a], [b]) for a, b in documents(kind.item_type))
        case types.DictType():
            yield from (({"x": a}, {"x": b}) for a, b in documents(kind.value_type))


def test_every_rate_key_of_a_document_takes_a_unit():
    found = [
        (with_units_as_numbers(written, kind), expected)
        for kind in (Scenario, AccessProfile, SpacecraftTable)
        for written, expected in documents(msgspec.inspect.type_info(kind))
    ]
    assert len(found) >= 10
    assert [got for got, expected in found if got != expected] == []
    assert not list(documents(msgspec.inspect.type_info(Job))), "job files do not convert rates"


@pytest.mark.parametrize(("key", "number"), rate_keys(Config.__struct_fields__).items())
def test_every_rate_setting_takes_a_unit(tmp_path, key, number):
    (tmp_path / "config.toml").write_text(f'{key} = "2Mb/s"')
    assert getattr(load_config(tmp_path, {}), key) == number


@pytest.mark.parametrize(("key", "number"), rate_keys(LinkPolicy.__annotations__).items())
def test_every_link_rate_takes_a_unit_and_is_stored_as_a_number(tmp_path, key, number):
    assert rules_of([f"{key}=2Mb/s"]) == {key: number}
    assert list(load_config(tmp_path, {"link": [f"{key}=2Mb/s"]}).link) == [f"{key}={number}"]


@pytest.mark.parametrize(("key", "number"), rate_keys(DEFAULTS).items())
def test_every_assumed_rate_takes_a_unit(key, number):
    assert parse_assumptions(f'{key} = "2Mb/s"', "mine.toml")[key].value == number


def test_a_scenario_and_its_overrides_take_units():
    scenario = parse_scenario(LAB)
    assert scenario.cables[0].rate_bps == 2e6
    assert with_overrides(scenario, [("cables[0].rate_bps", "8kb/s")]).cables[0].rate_bps == 8e3


def test_the_parameters_of_a_script_stay_as_written():
    data = {"parameters": {"rate_bps": "2Mb/s"}}
    assert with_units_as_numbers(data, Scenario) == data


def test_a_lab_takes_bits_and_refuses_bytes(tmp_path):
    path = tmp_path / "lab.toml"
    path.write_text(LAB)
    assert read_layout(path, pytest.fail).cables[0].rate_bps == 2e6
    path.write_text(LAB.replace("Mb", "MB"))
    with pytest.raises(InputError, match=r"line 2: .*'2MB/s' is not a rate; write one such as"):
        read_layout(path, pytest.fail)


@pytest.mark.parametrize("rate", ["250000", "2Mb/s", '"2Mb/s"', "2 Mb/s", "2 Mb/s 1", "2Mb/s 1"])
def test_an_ion_plan_takes_a_unit(rate):
    plan = read_ion(f"a contact +0 +60 1 2 {rate}\na range +0 +60 1 2 0", 0).plan
    assert plan.rate_bps.tolist() == [2e6]


@pytest.mark.parametrize("key", ["rate", "rateBitsPerSec"])
def test_an_hdtn_plan_takes_a_unit(key):
    contact = {"source": 1, "dest": 2, "startTime": 0, "endTime": 60, key: "2Mb/s"}
    assert read_hdtn(json.dumps({"contacts": [contact]}), 0).plan.rate_bps.tolist() == [2e6]


def test_a_path_trace_takes_a_unit(tmp_path):
    path = tmp_path / "trace.csv"
    path.write_text("time_s,delay_ms,rate_mbps,loss\n0,5,2Mb/s,0\n1,5,8 kb/s,0\n2,5,3,0\n")
    assert read_trace(path).rate_mbps.tolist() == [2, 0.008, 3]


@pytest.mark.parametrize(
    ("rate_bps", "text"), [(8, "8 b/s"), (8e3, "8 kb/s"), (8.2e6, "8.2 Mb/s"), (1e11, "100 Gb/s")]
)
def test_a_printed_rate_reads_back_exactly(rate_bps, text):
    assert format_rate(rate_bps) == text
    assert parse_rate(text) == rate_bps


def test_a_rate_is_rounded_before_its_prefix_is_chosen():
    assert format_rate(999_900, 3) == "1 Mb/s"


def test_a_slow_hop_of_a_transfer_is_printed_in_kilobits(capsys):
    hop = {"from": "1", "to": "2", "wait_s": 0, "sending_s": 1, "light_ms": 0, "rate_bps": 8e3}
    _print_transfer({"size_bytes": 1_000, "arrive": "noon", "takes_s": 1, "hops": [hop]})
    assert " 8 kb/s" in capsys.readouterr().out


@pytest.mark.parametrize("space", ["\xa0", "\u202f", "\u2009", "  "])
def test_any_space_may_stand_before_the_unit_of_a_rate(space):
    assert parse_rate(f"2.5{space}Gb/s") == 2.5e9
