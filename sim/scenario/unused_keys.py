"""Warnings about the keys of a scenario that have no effect in combination with its other keys.

`RULES` lists each such combination. A key that is refused in a combination is not listed, and a key
that has its default value gets no warning. The settings of the link policy are checked by
`SettingUse`, as they are for commands.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from meshd.orbits.contacts import LinkPolicy
from meshd.orbits.contacts.unused_settings import SettingUse
from meshd.orbits.sky import Sky
from sim.scenario.actions import Action, Disturb, MapCalls, Serve, ServeModel, Standing, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.hardware import has_gpus
from sim.scenario.input_files import unused_inline_files
from sim.scenario.modes import mode_of
from sim.scenario.regions import with_outlines
from sim.scenario.schema import WHOLE_MODES, Mode, Scenario, Truth
from sim.scenario.topology import sky_and_policy


@dataclass(frozen=True, slots=True)
class KeyUse:
    """The circumstances in which a key is used."""

    scenario: Scenario
    driver: str
    mode: Mode
    sky: Sky | None
    """The constellation, or None if the nodes are `members`."""
    policy: LinkPolicy | None
    table: Any
    """The table or action that has the key."""

    def may_do(self, *kinds: type) -> bool:
        """Return whether the run may have an action of one of these types, as any script may."""
        actions = (*self.scenario.jobs, *self.scenario.timeline)
        return bool(self.scenario.script) or any(isinstance(each, kinds) for each in actions)

    def why_link_unused(self, key: str) -> str:
        """Return why a key of the link policy has no effect, or "" for any other key."""
        table, _, name = key.partition(".")
        if table != "link" or self.sky is None or self.policy is None:
            return ""
        # A model is served over a place on the ground, which need not be a station.
        is_served = name in ("min_elevation_deg", "ground_range_max_km") and self.may_do(ServeModel)
        return SettingUse(self.sky, self.policy, adds_stations=is_served).why_unused(name)

    @property
    def isl(self) -> str:
        """The name of the link policy, or "" if the nodes are `members`."""
        return self.policy.isl if self.policy else ""

    @property
    def has_stations(self) -> bool:
        return bool(self.sky and self.sky.stations)


class Rule(NamedTuple):
    """A combination in which some keys have no effect."""

    keys: str
    """The keys, separated by spaces. The key of an action follows the action's name and a dot."""
    applies: Callable[[KeyUse], object]
    reason: str


def _storage_keys(*tables: str) -> str:
    """Return the keys of these tables that limit what a node stores, separated by spaces."""
    keys = ("blobs_max_mb", "files_max_age", "files_max_mb", "results_max_age", "results_max_mb")
    return " ".join(f"{table}.{key}" for table in tables for key in keys)


def _model_keys(keys: str) -> str:
    """Return some keys, separated by spaces, of both actions that order a version of a model."""
    return " ".join(f"{do}-model.{key}" for do in ("serve", "update") for key in keys.split())


MODEL_RULES = (
    Rule(
        _model_keys("replicas replicas_max"),
        lambda use: use.table.stages,
        "a language model with `stages` has one pipeline for each place; a `server` has replicas",
    ),
    Rule(
        _model_keys("prompt_compute"),
        lambda use: not (use.table.stages or use.table.server),
        "it applies only to a `server`, or to a language model, which has `stages`",
    ),
    Rule(
        _model_keys("cache_row_bytes"),
        lambda use: not use.table.stages,
        "it applies only to a language model, which has `stages`",
    ),
    Rule(
        _model_keys("hidden_bytes"),
        lambda use: use.table.stages < 2,
        "hidden states are sent only between two or more `stages`",
    ),
    Rule(
        _model_keys(
            "start healthy first_token concurrency concurrency_per_gpu cores start_timeout repeat"
        ),
        lambda use: not use.table.server,
        "it applies only with `server = true`",
    ),
    Rule(
        "infer.window infer.wait",
        lambda use: use.table.tokens or use.table.table,
        "it applies only to frames",
    ),
)
"""The rules about the kinds of served models, which read nothing but the action."""

RULES = (
    Rule(
        "emulator traces",
        lambda use: use.driver != "emulator",
        "only the emulator uses it, in a scenario with [[programs]]",
    ),
    Rule(
        "invariants link.lost_frames node.slots node.ground_slots node.speed node.craft node.commit"
        " node.crypto node.beats node.blobs node.roster node.operators node.upsets_per_h node.whole"
        " node.placement node.memory_mb hardware node.start_charge node.start_temperature_k"
        " node.announce_condition node.gpus node.gpu_memory_mb node.array_w node.gpu_each_w"
        f" node.transfer_memory_mb node.throughput_bps {_storage_keys('node')}",
        lambda use: use.driver == "emulator",
        "the emulator runs no daemons",
    ),
    Rule(
        "stations subset.satellites subset.every subset.count_max link.isl link.step link.terminals"
        " link.min_elevation_deg link.cross_plane_latitude_max_deg link.grazing_altitude_km"
        " link.isl_range_max_km link.isl_range_min_km link.slew_max_deg_s link.sun_exclusion_deg"
        " link.acquisition_ns link.age_margin link.isl_rate_bps link.isl_full_rate_km"
        " link.ground_range_max_km link.ground link.antennas link.ground_rate_bps link.rules"
        " link.uplink_rate_bps link.downlink_rate_bps link.terrestrial_rate_bps",
        lambda use: use.scenario.members,
        "members have no orbits, and their links are the scenario's contacts and cables",
    ),
    Rule(
        "node.ground_slots",
        lambda use: use.scenario.members,
        "all members count as satellites, whose slots node.slots sets",
    ),
    Rule("contact_light", lambda use: not use.scenario.contacts, "the scenario has no contacts"),
    Rule(
        "node.roster",
        lambda use: use.scenario.members and not use.scenario.contacts,
        "members without contacts learn of each other only by gossip",
    ),
    Rule(
        "node.upsets_per_h",
        lambda use: use.scenario.members and not use.scenario.contacts,
        "members without contacts have no site, and so no radiation",
    ),
    Rule("node.gpu_each_w", lambda use: not use.scenario.node.gpus, "node.gpus is not set"),
    Rule("node.ground_slots", lambda use: not use.has_stations, "the scenario has no stations"),
    Rule(
        "node.start_charge node.start_temperature_k node.array_w node.gpu_each_w",
        lambda use: use.scenario.node.craft == "none",
        "without node.craft, the satellites have mains power",
    ),
    Rule(
        "link.access.rate_drop link.access.rate_slot_sigma link.access.rate_tick_sigma"
        " link.access.edge_rate_drop",
        lambda use: use.driver == "real",
        "only the emulator varies the data rate of a user terminal",
    ),
    Rule("link.dishes", lambda use: not use.scenario.link.access, "link.access is not set"),
    Rule("node.whole", lambda use: use.isl != "lattice", "the nodes are not in a lattice"),
    Rule(
        "invariants link.lost_frames node.commit node.crypto node.beats node.blobs node.roster"
        " node.operators node.upsets_per_h node.certificate_lifetime",
        lambda use: use.driver != "heap",
        "only the heap driver models it",
    ),
    Rule(
        _storage_keys("node", "hardware"),
        lambda use: use.mode not in WHOLE_MODES,
        "only the modes full and flows store blobs",
    ),
    Rule(
        "link.lost_frames",
        lambda use: not use.scenario.link.loss and not use.may_do(Disturb),
        "no frame is lost without link.loss or a `disturb`",
    ),
    Rule(
        "invariants",
        lambda use: use.mode not in WHOLE_MODES,
        "only the modes full and flows check invariants",
    ),
    Rule(
        "node.slots node.ground_slots node.speed node.blobs node.upsets_per_h node.placement"
        " node.memory_mb hardware.slots hardware.memory_mb hardware.speed hardware.labels"
        " slow.speed",
        lambda use: (
            use.mode not in WHOLE_MODES
            or not use.may_do(Submit, Serve, ServeModel, Standing, MapCalls)
        ),
        "the scenario runs no jobs, services or models",
    ),
    Rule(
        "node.gpu_memory_mb hardware.gpu_memory_mb",
        lambda use: not has_gpus(use.scenario),
        "no node has `gpus`",
    ),
    Rule(
        "node.gpus node.gpu_memory_mb hardware.gpus hardware.gpu_memory_mb",
        lambda use: use.mode not in WHOLE_MODES,
        "only the modes full and flows run work",
    ),
    Rule(
        "start-resident.fails_after update-resident.fails_after",
        lambda use: use.table.behaviour == "good",
        "the program's behaviour is good",
    ),
    Rule(
        "node.throughput_bps hardware.throughput_bps",
        lambda use: use.table.transfer_memory_mb or use.scenario.node.transfer_memory_mb,
        "it only sizes the default of transfer_memory_mb, which is set",
    ),
    Rule(
        "node.throughput_bps hardware.throughput_bps",
        lambda use: use.sky is None and not use.scenario.contacts,
        "it only sizes transfer_memory_mb for planned links, and the scenario has none",
    ),
    Rule("truth.interruption", lambda use: not use.table.interrupted, "truth.interrupted is 0"),
    Rule("truth.catalog", lambda use: not use.has_stations, "the scenario has no stations"),
    Rule(
        "truth.nodes",
        lambda use: (
            msgspec.structs.replace(use.table, nodes="*", catalog="", known=False, clock_error="0s")
            == Truth()
        ),
        "[truth] has no error that applies to chosen nodes",
    ),
    Rule(
        "publish-sky.exceed_authority",
        lambda use: not use.scenario.node.operators,
        "without node.operators, every node may change every site",
    ),
    Rule("packets.durable", lambda use: use.table.ping, "a ping is never written to disk"),
    *MODEL_RULES,
)
"""The combinations in which keys have no effect. A key gets the reason of its first rule."""


def unused_key_warnings(scenario: Scenario, folder: Path, driver: str) -> Iterator[str]:
    """Yield a warning for each key that a scenario sets, but that has no effect under a driver.

    The parts of its GeoJSON files that are skipped or ambiguous get a warning too, and so does a
    cable that is too slow for nodes that do not know its rate.
    """
    about_outlines: list[str] = []
    try:
        with_outlines(scenario, folder, about_outlines.append)
        mode = mode_of(scenario, folder, driver)
        loaded, policy = (None, None) if scenario.members else sky_and_policy(scenario, folder)
    except ScenarioError:  # The run reports it, with its line.
        return
    yield from about_outlines
    for name in () if scenario.script else unused_inline_files(scenario):
        yield f"inline_files: {name} has no effect: no key names it"
    for where, key, table in _given_keys(scenario, "", ""):
        use = KeyUse(scenario, driver, mode, loaded.sky if loaded else None, policy, table)
        reasons = (rule.reason for rule in RULES if key in rule.keys.split() and rule.applies(use))
        if reason := next(reasons, "") or use.why_link_unused(key):
            yield f"{where} has no effect: {reason}"


def unused_model_keys(scenario: Scenario, action: Action) -> Iterator[str]:
    """Yield a warning for each key of a script's action that its kind of model does not have."""
    use = KeyUse(scenario, "heap", "full", None, None, action)
    for where, key, _ in _given_keys(action, "", ""):
        for rule in MODEL_RULES:
            if key in rule.keys.split() and rule.applies(use):
                yield f"{where} has no effect: {rule.reason}"


@cache
def _fields_of(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return a table's fields. Resolving their annotations for each of many contacts is slow."""
    return msgspec.structs.fields(kind)


def _given_keys(table: msgspec.Struct, path: str, kind: str) -> Iterator[tuple[str, str, Any]]:
    """Yield the path, the name in `RULES` and the table of each key that is not at its default."""
    if tag := table.__struct_config__.tag:
        kind = f"{tag}."
    for field in _fields_of(type(table)):
        value = getattr(table, field.name)
        where = path + field.encode_name
        key = kind + field.encode_name
        if value != field.default:
            yield where, key, table
        if isinstance(value, msgspec.Struct):
            yield from _given_keys(value, f"{where}.", f"{key}.")
        for index, item in enumerate(value if isinstance(value, tuple) else ()):
            if isinstance(item, msgspec.Struct):
                yield from _given_keys(item, f"{where}[{index}].", f"{key}.")
