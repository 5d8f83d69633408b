"""Tests of the rules that all kinds of work share: a job's keys, failed nodes and offered kinds."""

import msgspec
import pytest

from meshd.scheduler.placement.eligibility import FailedNodes, offers_kind
from meshd.scheduler.placement.job_keys import JOB_KEYS, check_keys, key_fault
from protocols.errors import InputError
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.record import Beacon


def job(**keys) -> JobSpec:
    plain = {"name": "x", "kind": "command", "shards": [{"command": ["true"]}]}
    return msgspec.convert(plain | keys, JobSpec)


def test_every_key_of_a_job_has_a_row():
    tables = {"": JobSpec, "shards.": ShardSpec, "placement.": PlacementSpec, "limits.": Limits}
    keys = {prefix + key for prefix, table in tables.items() for key in table.__struct_fields__}
    assert set(JOB_KEYS) == keys - {"placement", "limits"}


@pytest.mark.parametrize("work", ["a service", "a standing job", "an executor"])
def test_harmless_values_cause_no_warning(work):
    assert check_keys(job(guardians=1, speculate=False, env={"A": "1"}), work) == []


@pytest.mark.parametrize(
    ("work", "key", "value", "code", "opens_if_stored"),
    [
        ("a service", "verify", "dup", "bad-service", True),
        ("a service", "piped", True, "bad-service", True),
        ("a service", "shards", [{}, {}], "bad-service", False),
        ("a service", "outputs_of", {"job": "y"}, "bad-job", False),
        ("a standing job", "placement", {"sunlit": True}, "bad-job", False),
        ("a standing job", "env", {f"V{n}": "" for n in range(64)}, "bad-job", False),
        ("an executor", "verify", "dup", "bad-job", True),
    ],
)
def test_a_key_that_cannot_work_is_refused_by_name(work, key, value, code, opens_if_stored):
    spec = job(**{key: value})
    with pytest.raises(InputError, match=f"{work} cannot have '{key}") as refusal:
        check_keys(spec, work)
    assert refusal.value.code == code
    assert (key_fault(spec, work) == "") == opens_if_stored


def test_each_ignored_key_gets_a_warning():
    warnings = check_keys(job(retries=0, guardians=3, placement={"spread": "planes"}), "a service")
    assert [each.split("'")[1] for each in warnings] == ["placement.spread", "guardians", "retries"]


@pytest.mark.parametrize("keys", [{"verify": "spot:0.1"}, {"tolerance": 0.01}])
def test_verification_that_lets_some_turns_pass_is_only_ignored(keys):
    (warning,) = check_keys(job(**keys), "a service")
    assert warning.startswith(f"a service ignores {next(iter(keys))!r}")


def test_failed_nodes_come_last_and_are_tried_in_turn():
    failed = FailedNodes()
    failed.add("a", 20)
    failed.add("b", 10)
    assert list(failed) == ["b", "a"]
    assert failed.preferred("abcd") == ["c", "d"]
    assert failed.preferred("ab") == ["b"]
    failed.expire(10)
    assert failed.preferred("abc") == ["b", "c"]


@pytest.mark.parametrize(
    ("slots", "kinds", "to_others", "to_itself"),
    [
        (1, ("wasm",), True, True),
        (0, ("wasm",), False, False),
        (1, ("onnx",), False, False),
        (1, (), False, True),
    ],
)
def test_a_node_needs_slots_and_the_kind(slots, kinds, to_others, to_itself):
    beacon = Beacon(slots, 0, 0, 0, 1.0, kinds)
    assert offers_kind(beacon, "wasm") == to_others
    assert offers_kind(beacon, "wasm", is_own=True) == to_itself
