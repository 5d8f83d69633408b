"""The warnings about keys of a scenario that have no effect."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest

from sim.experiment import driver_of, open_scenario
from sim.scenario.actions import Action
from sim.scenario.files import bundled_scenarios
from sim.scenario.schema import Scenario
from sim.scenario.unused_keys import RULES, unused_key_warnings
from tests.sim.modes.drawn_traffic import run_in, scenario_with

ALWAYS_USED = {
    "": "name question method expectation duration constellation catalog members contacts cables"
    " subset epoch link node packets letters jobs timeline liveness script sample_every expect mode"
    " epoch_within parameters programs outlines truth bookings inline_files fitted_duration"
    " laser_failures",
    "laser_failures": "share mttf mttr at",
    "truth": "clock_error shift jitter late_start early_end lost interrupted rate known",
    "programs": "on run at name background interactive",
    "traces": "site file direction",
    "emulator": "rate loss switch queue rain pcap",
    "link": "routing sources loss access",
    "link.access": "floor_ms slot_median_ms slot_p95_ms queue_median_ms queue_p95_ms edge_ms"
    " edge_spike_ms edge_loss loss outages_per_h outage_mean_s p5_low p5_high p50_low p50_high"
    " p95_low p95_high too_fast_share",
    "node": "asleep",
    "node.craft": "*",
    "contacts": "between from to rate_bps back_rate_bps",
    "cables": "between light rate_bps back_rate_bps",
    "packets": "count rate_hz pairs size_bytes at lifetime ping drawn_pairs arrivals",
    "letters": "count pairs rate_hz size_bytes stream at lifetime arrivals",
    "liveness": "at within overtime",
    "send": "size_bytes lifetime durable",
    "ping": "size_bytes lifetime",
    "post": "size_bytes stream lifetime urgent",
    "submit": "shards name estimate_s deadline_s model_bytes input_bytes stages gather verify"
    " checkpoint_s id guardians strict varying priority output_bytes on count rate_hz arrivals"
    " workflow published user cores memory_mb speculate publish publish_copies partial"
    " input_compression_ratio output_compression_ratio model_family"
    " outputs_of takes reuse changed_inputs changed_stages region sunlit labels operator spread"
    " table columns load part gpus gpu_memory_mb"
    " input_compression_ratio output_compression_ratio model_family",
    **{
        f"{table}region{part}": "*"
        for table in ("", "jobs.", "timeline.")
        for part in ("", ".area")
    },
    "hardware": "nodes transfer_memory_mb",
    "cancel": "job",
    "retry": "job lost",
    "remove": "job outputs",
    "serve": "name turns every estimate_s state_bytes guardians answers turn_timeout_s"
    " program_bytes on region sunlit labels operator spread gpus gpu_memory_mb",
    "ask-service": "name wait id count causes",
    "update-service": "name wait answers causes",
    "show-service": "name wait",
    "stop-service": "name wait",
    "publish": "name size_bytes urgent",
    "publish-sky": "files effective add complete force stations close bookings cancel_bookings"
    " release",
    "standing": "pattern on name estimate_s model_bytes output_bytes urgent_bytes remove_files"
    " replace gpus gpu_memory_mb",
    "start-resident": "name on canary behaviour healthy_after watchdog program_bytes folder_mb"
    " take_over gpus gpu_memory_mb",
    "update-resident": "name on canary behaviour healthy_after watchdog program_bytes folder_mb"
    " gpus gpu_memory_mb",
    "revert-resident": "name version canary",
    "stop-resident": "name on",
    "fill-disk": "how",
    "flip-bit": "blob name",
    "reboot": "by down",
    "renew": "lifetime",
    "readmit": "lifetime",
    "retire-keys": "force",
    "stream": "size_bytes writes rate_hz",
    "serve-model": "name on operator compute stages model_bytes gpus gpu_memory_mb server",
    "update-model": "name on operator compute stages model_bytes gpus gpu_memory_mb server",
    "model-server": "name start healthy first_token concurrency cores compute prompt_compute",
    "stop-model": "name",
    "infer": "model count rate_hz size_bytes tokens prompt_tokens first_token_within"
    " last_token_within table columns load part",
    "map": "count rate_hz compute workers on retries idle stateful gpus gpu_memory_mb",
    "kill": "torn",
    "partition": "one_way",
    "outage": "warning",
    "announce": "warning",
    "cut": "between one_way",
    "mend": "between",
    "disturb": "loss burst duplicate reorder corrupt replay delay rate outbox_bytes between"
    " rate_bps",
    "calm": "between",
    "slow": "lag",
    "share-cpu": "cost",
    "starve": "of",
    "fail-gpu": "gpu how",
    "revoke": "stale_after",
    "skew": "by drift_ppm",
    "falsify": "together",
    "tell": "lie",
}
"""The keys of each table and action that have an effect wherever they are not refused."""

OF_EVERY_ACTION = ("at", "nodes", "for", "from", "to", "over", "radius_km")

JOB = {"jobs": [{"from": "a", "to": "a", "shards": 2, "estimate_s": 0.5}]}
CABLED = {"duration": "3s", "members": ["a", "b"], "cables": [{"between": ["a", "b"]}]}
CONTACTS = {"duration": "3s", "members": ["a", "b"], "contacts": [{"between": ["a", "b"]}]}
RING = {"duration": "2s", "constellation": "D:20000:55:3/1/0"}
LONDON = {**RING, "stations": ["London"]}
PINGS = {"count": 1, "at": "1s", "ping": True}
PUBLISHING = CABLED | {"timeline": [{"do": "publish", "from": "a", "name": "x", "at": "1s"}]}
SMALL_DISK = {"nodes": "a", "blobs_max_mb": 1}
MODEL = {"do": "serve-model", "from": "a", "stages": 1}
CHAT = {"do": "infer", "from": "a", "tokens": 1}

UNUSED: list[tuple[dict[str, Any], str, Any, str]] = [
    (CABLED | JOB, "node.ground_slots", 4, "all members count as satellites"),
    (CABLED, "stations", ["London"], "members have no orbits"),
    (CONTACTS, "link.isl_rate_bps", 1e3, "members have no orbits"),
    (CABLED, "subset.count_max", 1, "members have no orbits"),
    (CABLED, "contact_light", "1s", "no contacts"),
    (CABLED | JOB, "node.upsets_per_h", 1e9, "no radiation"),
    (RING, "link.ground_rate_bps", 1e3, "no stations"),
    (RING, "link.min_elevation_deg", 80.0, "no stations"),
    (LONDON | {"link": {"ground_range_max_km": 3e4}}, "link.min_elevation_deg", 80.0, "replaces"),
    (LONDON, "link.antennas", 2, "every satellite in view"),
    (RING, "link.terminals", 1, "fixed pairs"),
    (RING, "link.rules", 1, "versions differ only"),
    (RING, "link.age_margin", True, "do not age"),
    (CABLED, "link.dishes", "a", "link.access is not set"),
    (RING, "node.whole", "all", "not in a lattice"),
    (CABLED, "link.lost_frames", "dropped", "no frame is lost"),
    (CABLED, "invariants", False, "only the modes full and flows"),
    (CONTACTS | {"truth": {}}, "truth.interruption", "1s", "truth.interrupted is 0"),
    (CONTACTS | {"truth": {}}, "truth.nodes", "a", "no error that applies"),
    (CABLED | JOB, "node.gpu_memory_mb", 1_000, "no node has `gpus`"),
    (CABLED, "node.speed", 2.0, "runs no jobs"),
]
"""A scenario, a key that it ignores, a value of that key, and a part of the reason."""


def with_key(keys: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    table, _, name = key.rpartition(".")
    return keys | ({table: keys.get(table, {}) | {name: value}} if table else {name: value})


def warnings_of(keys: dict[str, Any], driver: str = "heap") -> list[str]:
    return list(unused_key_warnings(scenario_with(keys), Path(), driver))


def keys_of(table: type[msgspec.Struct], name: str) -> Iterator[tuple[str, str]]:
    """Yield the table's name and the key for all keys of a table, and of the tables in it."""
    tag = table.__struct_config__.tag
    for field in msgspec.structs.fields(table):
        if not tag or field.encode_name not in OF_EVERY_ACTION:
            yield str(tag or name), field.encode_name
        outer = (field.type, *get_args(field.type))
        for inner in (*outer, *(each for kind in outer for each in get_args(kind))):
            if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
                yield from keys_of(inner, f"{name}.{field.encode_name}".lstrip("."))


def test_real_daemons_say_that_they_leave_out_the_changing_rate_of_a_terminal() -> None:
    keys = LONDON | {"link": {"access": {"floor_ms": 5, "rate_drop": 0.5}}}
    (warning,) = warnings_of(keys, "real")
    assert warning.startswith("link.access.rate_drop has no effect")


def test_every_key_has_a_rule_or_always_has_an_effect() -> None:
    found = {pair for table in (Scenario, *get_args(Action)) for pair in keys_of(table, "")}
    keys = {f"{table}.{key}" for table, key in found if ALWAYS_USED.get(table) != "*"}
    used = [f"{table}.{key}" for table, own in ALWAYS_USED.items() for key in own.split()]
    ruled = {key if "." in key else f".{key}" for rule in RULES for key in rule.keys.split()}
    assert keys == {key for key in (*ruled, *used) if not key.endswith("*")}, (
        "add the key to RULES or to ALWAYS_USED"
    )
    assert not ruled.intersection(used)


@pytest.mark.parametrize(("keys", "key", "value", "reason"), UNUSED)
def test_an_ignored_key_is_named_with_its_reason(
    keys: dict[str, Any], key: str, value: Any, reason: str
) -> None:
    assert warnings_of(keys) == []
    (warning,) = warnings_of(with_key(keys, key, value))
    assert warning.startswith(f"{key} has no effect: ") and reason in warning


@pytest.mark.long
@pytest.mark.parametrize(("keys", "key", "value"), [row[:3] for row in UNUSED])
def test_a_key_with_a_warning_does_not_change_the_run(
    keys: dict[str, Any], key: str, value: Any
) -> None:
    plain, changed = (run_in("full", each) for each in (keys, with_key(keys, key, value)))
    assert (changed.samples, changed.jobs) == (plain.samples, plain.jobs)
    assert changed.counters == plain.counters or key == "invariants"


@pytest.mark.parametrize(
    ("keys", "driver", "named"),
    [
        (CABLED | {"node": {"commit": "5ms"}}, "heap", []),
        (CABLED | {"node": {"commit": "5ms"}}, "full", ["node.commit"]),
        (CABLED | {"node": {"operators": 2}}, "real", ["node.operators"]),
        (CABLED | {"packets": [PINGS, PINGS | {"durable": True}]}, "heap", ["packets[1].durable"]),
        (CABLED | {"timeline": [CHAT | {"window": 2}]}, "heap", ["timeline[0].window"]),
        (
            CABLED | {"timeline": [MODEL | {"hidden_bytes": 9}]},
            "heap",
            ["timeline[0].hidden_bytes"],
        ),
        (CABLED | {"timeline": [MODEL | {"replicas": 3}]}, "heap", ["timeline[0].replicas"]),
        (CABLED | {"timeline": [MODEL | {"repeat": False}]}, "heap", ["timeline[0].repeat"]),
        (CABLED | JOB | {"node": {"speed": 2.0}}, "heap", []),
        (CABLED | {"hardware": [{"nodes": "a", "speed": 2.0}]}, "heap", ["hardware[0].speed"]),
        (PUBLISHING | {"hardware": [SMALL_DISK]}, "heap", []),
        (PUBLISHING | {"hardware": [SMALL_DISK | {"slots": 3}]}, "full", ["hardware[0].slots"]),
        (CABLED | {"node": {"blobs_max_mb": 1}}, "emulator", ["node.blobs_max_mb"]),
        (LONDON | {"link": {"ground": "highest", "antennas": 2}}, "heap", []),
        (RING | {"link": {"isl": "nearest", "terminals": 2}}, "heap", []),
        (RING | {"link": {"isl": "lattice"}, "node": {"whole": "reached"}}, "heap", []),
    ],
)
def test_a_warning_depends_on_the_driver_and_on_the_other_keys(
    keys: dict[str, Any], driver: str, named: list[str]
) -> None:
    assert [warning.split()[0] for warning in warnings_of(keys, driver)] == named


@pytest.mark.long
@pytest.mark.extended
def test_bundled_experiments_have_no_unused_key() -> None:
    runs = [(name, driver_of(open_scenario(name).scenario, None)) for name in bundled_scenarios()]
    for name, driver in [*runs, ("three-drivers", "full"), ("three-drivers", "real")]:
        document = open_scenario(name)
        assert list(unused_key_warnings(document.scenario, document.folder, driver)) == [], name
