"""Functions that find, read, validate and write scenario files. Errors name the file and line.

`read_scenario` and `parse_scenario` turn TOML into a `Scenario`, and `to_toml` does the reverse.
`ScenarioFile` pairs a scenario with the file it came from. msgspec checks the types, and
`check_scenario` checks durations, times and combinations of keys.
"""

import ast
import math
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec

from meshd.base.intake.documents import (
    DocumentError,
    ParsedDocument,
    format_toml,
    key_lines,
    parse_toml,
)
from meshd.base.intake.key_faults import fields_of, shape_faults, with_units_as_numbers
from meshd.base.intake.places import is_station_file
from meshd.base.mesh_tables import Hardware
from meshd.base.names import did_you_mean
from meshd.host.adapters.craft_files import read_craft_file
from meshd.host.adapters.user_files import expand_station_files, read_user_settings, read_user_text
from meshd.network.files.names import name_fault
from meshd.orbits.sky import parse_duration, parse_time
from meshd.scheduler.power.spacecraft import is_craft_file, spacecraft_named
from protocols.errors import MeshError
from protocols.faults import KeyFault
from protocols.pack import BASE_BYTES_MIN
from protocols.types import HOUR, SECOND
from sim.engine.repeated_bytes import HASHED_BYTES_MAX
from sim.scenario.actions import (
    DURATION_FIELDS,
    Action,
    Calm,
    Disturb,
    FaultAction,
    FlipBit,
    GpuAction,
    Infer,
    KeyAction,
    PublishSky,
    Readmit,
    Reboot,
    RegionalAction,
    Renew,
    Revoke,
    Serve,
    ServeModel,
    Submit,
)
from sim.scenario.actions.base import PlacedAction
from sim.scenario.dishes import with_access
from sim.scenario.errors import ScenarioError, at_key, under_key
from sim.scenario.job_table_entries import (
    check_requests,
    table_mistakes,
    with_plain_tables,
    with_table_defaults,
)
from sim.scenario.lineage import reuse_mistakes
from sim.scenario.node_selection import link_ends
from sim.scenario.own_functions import check_names, with_sources
from sim.scenario.regions import with_outlines
from sim.scenario.request_span import covering_duration_s, decides_duration
from sim.scenario.schema import Liveness, NodeRules, Scenario, Truth
from sim.scenario.script_actions import CALLER
from sim.scenario.size_limits import check_job_size, with_size_advice
from sim.scenario.topology import OVERTIME_MAX_NS
from sim.scenario.workload import check_job

EXPERIMENTS = Path(__file__).parents[1] / "experiments"
"""The folder of the experiments that are bundled with meshsim."""

SCENARIO_BYTES_MAX = 1_000_000
"""Maximum size of a scenario's TOML file, in bytes."""

DURATION_S_MIN = 60
"""Least length of a run whose requests decide its duration, which is the usual default."""

SPAN_DAYS_MAX = 36_500
"""Maximum number of days in a retention, a certificate's lifetime or the error of a `reboot`."""


@dataclass(frozen=True, slots=True)
class ScenarioFile:
    """A scenario with the file it was read from. Its script and catalogue are in the same
    folder.
    """

    path: Path
    text: str
    """The TOML source of the scenario; "" for a Python experiment."""
    scenario: Scenario

    @property
    def folder(self) -> Path:
        return self.path.parent

    def with_scenario(self, scenario: Scenario) -> ScenarioFile:
        """Return a copy that holds the given scenario, validated and made self-contained.

        Station files, the access profile, the spacecraft, GeoJSON outlines and the source of the
        user's functions are embedded in the scenario, so that its digest covers them and a sweep's
        workers receive them.

        Raises:
            ScenarioError: If a referenced file cannot be read, or the scenario is invalid.
        """
        try:
            stations = tuple(expand_station_files(scenario.stations, self.folder))
        except MeshError as error:
            raise self.with_location(ScenarioError(error.message, "stations")) from None
        try:
            scenario = with_access(with_sources(scenario, self.folder), self.folder)
            scenario = with_outlines(with_craft(scenario, self.folder), self.folder)
        except ScenarioError as error:
            raise self.with_location(error) from None
        if scenario.duration == scenario.fitted_duration:
            needed_s = covering_duration_s(scenario, self.folder)
            fitted = _with_fitted_duration(scenario, max(needed_s, DURATION_S_MIN))
            is_default = scenario.sample_every == default_sample_every(scenario)
            every = default_sample_every(fitted) if is_default else scenario.sample_every
            scenario = msgspec.structs.replace(fitted, sample_every=every)
        changed = replace(self, scenario=msgspec.structs.replace(scenario, stations=stations))
        check_scenario(changed.scenario)
        return changed

    def with_location(self, error: ScenarioError) -> ScenarioError:
        """Return the error with a file name and line number prepended to its message.

        If the error was raised while the scenario's script ran, the location is in the script.
        Otherwise it is the line of the offending key in this file.
        """
        if self.scenario.script:
            script = self.folder / self.scenario.script
            frames = traceback.extract_tb(error.__traceback__)
            lines = [frame.lineno for frame in frames if Path(frame.filename) == script]
            if lines:
                in_script = ParsedDocument({}, {"": lines[-1] or 0}, str(script), is_terse=True)
                return ScenarioError.from_faults(error.faults, in_script)
        if self.path.name == CALLER:  # A dictionary has no lines.
            return error
        if not self.text:
            return ScenarioError.from_faults(error.faults, script_document(self.path))
        document = ParsedDocument({}, key_lines(self.text), str(self.path), is_terse=True)
        return ScenarioError.from_faults(error.faults, document)


def with_craft(scenario: Scenario, folder: Path) -> Scenario:
    """Return the scenario with the content of its spacecraft file in place of the file's path.

    Raises:
        ScenarioError: If the file cannot be read from `folder`.
    """
    craft = scenario.node.craft
    if not isinstance(craft, str) or not is_craft_file(craft):
        return scenario
    with at_key("node.craft"):
        node = msgspec.structs.replace(scenario.node, craft=read_craft_file(craft, folder))
    return msgspec.structs.replace(scenario, node=node)


def bundled_scenarios() -> dict[str, Path]:
    """Return the paths of the experiments that are bundled with meshsim, keyed by name."""
    paths = [path for path in EXPERIMENTS.iterdir() if path.suffix in (".toml", ".py")]
    return {path.stem: path for path in sorted(paths)}


def find_scenario(name: str) -> Path:
    """Return the path of a scenario, given either a path or the name of a bundled scenario.

    Raises:
        ScenarioError: If `name` is neither a path nor a bundled name.
    """
    path = Path(name)
    if path.suffix in (".toml", ".py") or path.is_file():
        return path
    bundled = bundled_scenarios()
    if name not in bundled:
        hint = did_you_mean(name, bundled)
        raise ScenarioError(f"no scenario is called {name!r}{hint}; `meshsim ls` shows all")
    return bundled[name]


def read_scenario(path: Path) -> ScenarioFile:
    """Read and validate a scenario's TOML file.

    Raises:
        ScenarioError: If the file is unreadable or invalid. The message gives the line.
    """
    try:
        text = read_user_settings(path, SCENARIO_BYTES_MAX)
    except MeshError as error:
        raise ScenarioError(error.message) from None
    return ScenarioFile(path, text, parse_scenario(text, path))


def parse_scenario(text: str, path: Path | None = None) -> Scenario:
    """Parse and validate a scenario from TOML text.

    Raises:
        ScenarioError: If the text is invalid. The message gives the line, and `path` if given.
    """
    try:
        document = parse_toml(text, str(path or ""), is_terse=True)
        return scenario_from_mapping({"name": path.stem if path else "scenario", **document.data})
    except DocumentError as error:
        raise ScenarioError(str(error)) from None
    except ScenarioError as error:
        raise ScenarioError.from_faults(error.faults, document) from None


def scenario_from_mapping(data: dict[str, Any]) -> Scenario:
    """Build and validate a scenario from a mapping that has the same keys as the TOML file.

    Raises:
        ScenarioError: If the mapping is not a valid scenario.
    """
    scenario: Scenario = _convert(with_plain_tables(data), Scenario)
    is_default = "duration" not in data or scenario.duration == scenario.fitted_duration
    if is_default and decides_duration(scenario):
        with suppress(MeshError):  # The checks report invalid times. Tables are read on opening.
            scenario = _with_fitted_duration(scenario, scenario.duration_ns // SECOND)
    check_scenario(scenario)
    if "sample_every" in data:
        return scenario
    return msgspec.structs.replace(scenario, sample_every=default_sample_every(scenario))


def _with_fitted_duration(scenario: Scenario, least_s: int) -> Scenario:
    """Return the scenario with a duration of at least `least_s` that covers all its times."""
    times_ns = [parse_duration(text) for _, text in _instants(scenario)]
    if liveness := scenario.liveness:
        times_ns.append(parse_duration(liveness.at) + parse_duration(liveness.within))
    text = f"{max(least_s, math.ceil(max(times_ns, default=0) / SECOND))}s"
    return msgspec.structs.replace(scenario, duration=text, fitted_duration=text)


def default_sample_every(scenario: Scenario) -> str:
    """Return a second for a run of up to an hour, and otherwise a minute for each day begun.

    At one sample a second, the table of a day would take 30 MB even for two nodes. Programs are
    sampled ten times a second, since congestion control reacts within a few round trips.
    """
    if scenario.programs:
        return "100ms"
    hours = scenario.duration_ns / HOUR
    return "1s" if hours <= 1 else f"{math.ceil(hours / 24)}m"


# --- checks beyond types ------------------------------------------------------------------------


def check_scenario(scenario: Scenario) -> None:
    """Validate what types cannot express: a scenario's durations, times and combinations of keys.

    Raises:
        ScenarioError: With the mistakes that all checks have found.
    """
    faults: list[KeyFault] = []

    def check(rule: Callable[..., object], *arguments: object) -> None:
        try:
            rule(*arguments)
        except ScenarioError as error:
            faults.extend(error.faults)

    for where, text in (*_durations(scenario), *_instants(scenario)):
        check(_parse, parse_duration, text, where)
    if not faults:  # Only valid times can be compared.
        for where, text in _instants(scenario):
            check(_check_instant, scenario, text, where)
        if scenario.liveness is not None:
            check(_check_liveness, scenario.liveness, scenario)
        check(_check_laser_failures, scenario)
    check(_check_craft, scenario.node)
    check(_parse, parse_time, scenario.epoch, "epoch")
    for key in ("jobs", "timeline"):
        for index, action in enumerate(getattr(scenario, key)):
            check(check_action, action, f"{key}[{index}].")
    if scenario.truth:
        check(_check_truth, scenario.truth, scenario)
    for rule in (_check_parts, check_names, _check_packets, _check_hardware, _check_lifetimes):
        check(rule, scenario)
    if faults:
        raise ScenarioError.from_faults(faults)


def _check_parts(scenario: Scenario) -> None:
    """Check that the scenario has one source of nodes, and that its top-level keys fit together."""
    sources = [key for key in ("constellation", "catalog", "members") if getattr(scenario, key)]
    if len(sources) != 1:
        raise ScenarioError("give exactly one of constellation, catalog and members", *sources[1:2])
    if (scenario.cables or scenario.contacts) and not scenario.members:
        message = "cables and contacts need `members`: with orbits, links are predicted"
        raise ScenarioError(message, "cables" if scenario.cables else "contacts")
    if scenario.parameters and not scenario.script:
        raise ScenarioError("only a script reads parameters, and there is none", "parameters")
    if len(scenario.named_programs) < len(scenario.programs or ()):
        raise ScenarioError("two programs have the same name", "programs")


def _check_instant(scenario: Scenario, text: str, where: str) -> None:
    if parse_duration(text) > scenario.duration_ns:
        raise ScenarioError(
            f"{text} is after the end, {scenario.duration}: raise `duration`", where
        )


def _check_hardware(scenario: Scenario) -> None:
    for index, table in enumerate(scenario.hardware or ()):
        if table == Hardware(table.nodes):
            message = "give slots, memory_mb or speed, or labels, gpus or a limit like blobs_max_mb"
            raise ScenarioError(message, f"hardware[{index}]")


def _check_lifetimes(scenario: Scenario) -> None:
    """Check the ages at which data is deleted and certificates end, and that there are any."""
    tables = {f"hardware[{index}]": each for index, each in enumerate(scenario.hardware or ())}
    for name, table in {"node": scenario.node, **tables}.items():
        for key in ("files_max_age", "results_max_age", "certificate_lifetime"):
            text = getattr(table, key, msgspec.UNSET)
            if text is not msgspec.UNSET:
                _check_lifetime(text, f"{name}.{key}")
    if scenario.node.operators:
        return
    message = "only certified nodes have certificates: set node.operators"
    if scenario.node.certificate_lifetime:
        raise ScenarioError(message, "node.certificate_lifetime")
    for index, action in enumerate(scenario.timeline):
        if isinstance(action, Renew | Readmit | KeyAction):
            raise ScenarioError(message, f"timeline[{index}]")


def _check_lifetime(text: str, where: str) -> None:
    if not 0 < _parse(parse_duration, text, where) <= SPAN_DAYS_MAX * 24 * HOUR:
        raise ScenarioError(f"give a duration above 0 and up to {SPAN_DAYS_MAX}d", where)


def _check_truth(truth: Truth, scenario: Scenario) -> None:
    """Check the durations of `[truth]`, and that the scenario has what the table changes."""
    for key in ("shift", "jitter", "late_start", "early_end", "interruption", "clock_error"):
        _parse(parse_duration, getattr(truth, key), f"truth.{key}")
    if truth.is_only_of_clocks:
        return
    if scenario.members and not scenario.contacts:
        message = "[truth] changes passes, and cables have none: add [[contacts]], or use `cut`"
        raise ScenarioError(message, "truth")
    if truth.catalog and not scenario.catalog:
        message = "a true catalogue needs `catalog`, the earlier one from which the nodes predict"
        raise ScenarioError(message, "truth.catalog")
    if scenario.liveness is not None and truth.catalog and not truth.known:
        message = "[liveness] needs all faults to end, and those of truth.catalog do not"
        raise ScenarioError(f"{message}: remove one of the two", "liveness")


def _check_laser_failures(scenario: Scenario) -> None:
    """Check that `[laser_failures]` describes one model, and that it begins in time."""
    failures = scenario.laser_failures
    if not failures:
        return
    if (failures.share is msgspec.UNSET) == (failures.mttf is msgspec.UNSET):
        message = 'give either share, such as 0.1, or mttf, such as "10m"'
        raise ScenarioError(message, "laser_failures")
    if failures.mttr is not msgspec.UNSET and failures.mttf is msgspec.UNSET:
        message = "the links of a share are never repaired: give mttf in place of share"
        raise ScenarioError(message, "laser_failures.mttr")
    for key in ("mttf", "mttr"):
        if (text := getattr(failures, key)) is not msgspec.UNSET:
            _check_lifetime(text, f"laser_failures.{key}")
    liveness = scenario.liveness
    end = liveness.at if liveness else scenario.duration
    if _parse(parse_duration, failures.at, "laser_failures.at") >= parse_duration(end):
        message = f"the failures must begin before {'liveness.at' if liveness else 'the end'}"
        raise ScenarioError(f"{message}, which is {end}", "laser_failures.at")


def _check_packets(scenario: Scenario) -> None:
    """Check that each flow of packets has exactly one way to choose its pairs of nodes."""
    ends = scenario.stations or scenario.members
    for index, flow in enumerate(scenario.packets):
        if not flow.pairs and len(ends) < 2 and not any(map(is_station_file, ends)):
            raise ScenarioError("packets without pairs need two stations", f"packets[{index}]")
        if flow.pairs and flow.drawn_pairs:
            raise ScenarioError(
                "give pairs or drawn_pairs, not both", f"packets[{index}].drawn_pairs"
            )


def _check_craft(node: NodeRules) -> None:
    """Check the name of a built-in spacecraft. A file is checked when `with_craft` reads it."""
    if isinstance(node.craft, str) and not is_craft_file(node.craft):
        _parse(spacecraft_named, node.craft, "node.craft")


def _check_liveness(liveness: Liveness, scenario: Scenario) -> None:
    """Check that all faults begin before `liveness.at`, and that the run covers the
    recovery time.
    """
    recovers_at = parse_duration(liveness.at)
    if recovers_at + parse_duration(liveness.within) > scenario.duration_ns:
        message = f"at + within is after the end, {scenario.duration}: raise `duration`"
        raise ScenarioError(message, "liveness")
    if liveness.overtime:
        if recovers_at + parse_duration(liveness.within) < scenario.duration_ns:
            message = "overtime begins at the end of the run: set duration to at + within"
            raise ScenarioError(message, "liveness.overtime")
        if parse_duration(liveness.overtime) > OVERTIME_MAX_NS:
            message = f"the maximum is {OVERTIME_MAX_NS // SECOND}s: raise within and duration"
            raise ScenarioError(message, "liveness.overtime")
    for index, action in enumerate(scenario.timeline):
        if isinstance(action, FaultAction) and parse_duration(action.at) >= recovers_at:
            tag = action.__struct_config__.tag
            where = f"timeline[{index}].at"
            message = f"the fault {tag!r} must begin before liveness.at, which is {liveness.at}"
            raise ScenarioError(message, where)


def action_from_mapping(data: dict[str, Any]) -> Action:
    """Build and validate an action from a mapping with the keys of a `[[timeline]]` entry.

    Raises:
        ScenarioError: If the mapping is not a valid action. Its key path is the offending key.
    """
    action: Action = _convert(with_table_defaults(data), Action)
    check_action(action, "")
    return action


def check_action(action: Action, prefix: str) -> None:
    """Check an action's durations and its choice of nodes. `prefix` begins each key path."""
    for field in DURATION_FIELDS:
        text = getattr(action, field, "")
        if text and not (isinstance(action, Serve) and text == "never"):
            where = prefix + ("for" if field == "lasting" else field)
            _parse(parse_duration, text.removeprefix("-") if field == "by" else text, where)
    if isinstance(action, PlacedAction):
        _check_placement(action, prefix)
    if isinstance(action, Submit):
        _check_submit(action, prefix)
    _check_own_keys(action, prefix)
    if isinstance(action, PublishSky) and not action.files:
        for key in ("add", "complete", "force"):
            if getattr(action, key):
                raise ScenarioError(f"`{key}` applies to orbits: add `files`", prefix + key)
    if not isinstance(action, RegionalAction | PlacedAction | ServeModel) or action.over:
        return
    if action.radius_km is not msgspec.UNSET:
        raise ScenarioError("a radius needs a region: add `over`", f"{prefix}radius_km")
    for key in () if isinstance(action, ServeModel) else ("nodes", "on"):
        if getattr(action, key, None) == "" and not link_ends(action):
            link = ", or a link in `between`" if hasattr(action, "between") else ""
            raise ScenarioError(f"give `{key}`, or a region in `over`{link}", prefix + key)


def _check_impairment(action: Disturb | Calm, prefix: str) -> None:
    if action.between and (action.nodes != "" or action.over):
        message = "`between` selects a single link: remove `nodes` and `over`"
        raise ScenarioError(message, f"{prefix}between")
    if any("*" in name or "?" in name for name in link_ends(action)):
        message = "`between` takes two names: give a pattern in `nodes`"
        raise ScenarioError(message, f"{prefix}between")
    if isinstance(action, Disturb) and action.rate_bps and action.rate < 1:
        raise ScenarioError("give `rate` or `rate_bps`, not both", f"{prefix}rate_bps")


def _check_placement(action: PlacedAction, prefix: str) -> None:
    if action.on in ("", ()):
        raise ScenarioError("name at least one node, or leave `on` out", f"{prefix}on")
    if action.over and action.region:
        raise ScenarioError("give `over` or `region`, not both", f"{prefix}region")


def _check_model(action: ServeModel, prefix: str) -> None:
    if action.server and action.stages:
        raise ScenarioError("a server has no `stages`: remove one of the two", f"{prefix}stages")
    if action.concurrency_per_gpu and (action.concurrency or action.gpu_memory_mb):
        message = "it counts whole GPUs: remove `concurrency` and `gpu_memory_mb`"
        raise ScenarioError(message, f"{prefix}concurrency_per_gpu")
    timeout = action.start_timeout
    if timeout and not 0 < parse_duration(timeout) <= 24 * HOUR:
        raise ScenarioError("give a time above 0s, and of at most 1d", f"{prefix}start_timeout")


def _check_own_keys(action: Action, prefix: str) -> None:
    """Check the keys that only one kind of action has. `prefix` begins each key path."""
    if isinstance(action, Disturb | Calm):
        _check_impairment(action, prefix)
    if isinstance(action, Infer):
        check_requests(action, prefix)
    if (
        isinstance(action, GpuAction)
        and action.gpu_memory_mb
        and action.gpus not in (msgspec.UNSET, 1)
    ):
        message = "`gpu_memory_mb` is a part of one GPU: remove it, or remove `gpus`"
        raise ScenarioError(message, f"{prefix}gpus")
    if isinstance(action, ServeModel):
        _check_model(action, prefix)
    if isinstance(action, Renew | Readmit):
        _check_lifetime(action.lifetime, f"{prefix}lifetime")
    if isinstance(action, Revoke) and action.stale_after:
        _check_lifetime(action.stale_after, f"{prefix}stale_after")
    if isinstance(action, Reboot):
        _parse(parse_duration, action.down, f"{prefix}down")
        error_ns = _parse(parse_duration, action.by.removeprefix("-"), f"{prefix}by")
        if error_ns > SPAN_DAYS_MAX * 24 * HOUR:
            raise ScenarioError(f"a clock can be wrong by up to {SPAN_DAYS_MAX}d", f"{prefix}by")
    if isinstance(action, FlipBit) and action.name != "**":
        if action.blob != "file":
            raise ScenarioError('only a file has a name: add blob = "file"', f"{prefix}name")
        if fault := name_fault(action.name):
            raise ScenarioError(f"not a pattern of files: {fault}", f"{prefix}name")


_NO_SHARDS = "missing required field `shards`: give a number >= 1, `workflow` or `published`"
"""The error message for a job that does not say what its shards are."""

_DETERMINED_KEYS = {
    "workflow": "shards published stages gather estimate_s model_bytes input_bytes output_bytes"
    " varying memory_mb gpus gpu_memory_mb outputs_of changed_stages"
    " input_compression_ratio model_family",
    "outputs_of": "shards partial input_bytes input_compression_ratio",
    "published": "shards input_bytes input_compression_ratio",
}
"""The keys of a job that would have no effect beside each of these, separated by spaces."""


def _check_submit(job: Submit, prefix: str) -> None:
    """Check the combinations of a job's keys. `prefix` begins each key path."""
    is_flow = job.count is not msgspec.UNSET
    mistakes = (
        *table_mistakes(job),
        ("count", is_flow and not job.rate_hz, "several jobs need a rate: add `rate_hz`"),
        ("rate_hz", job.rate_hz and not is_flow, "a rate needs several jobs: add `count`"),
        ("arrivals", job.arrivals and not is_flow, "arrivals need `count` and `rate_hz`"),
        ("id", job.id and is_flow, "jobs with one id are one job: remove `id` or `count`"),
        ("varying", job.varying and job.output_bytes, "give varying or output_bytes, not both"),
        ("partial", job.partial and not job.published, "it needs a pattern in `published`"),
        ("shards", not (job.shards or job.workflow or job.published or job.outputs_of), _NO_SHARDS),
        ("takes", job.takes and not job.outputs_of, "it needs a job in `outputs_of`"),
        ("to", job.workflow and job.sink != job.source, "a workflow's results return to `from`"),
        (
            "output_compression_ratio",
            job.output_compression_ratio and not (job.output_bytes or job.table),
            "the default output of 64 bytes cannot shrink: add `output_bytes`",
        ),
        (
            "model_family",
            job.model_family and not BASE_BYTES_MIN <= job.model_bytes <= HASHED_BYTES_MAX,
            "a version of a file has 16 KiB to 64 MiB of real bytes: change `model_bytes`",
        ),
        *reuse_mistakes(job),
    )
    for key, is_wrong, message in mistakes:
        if is_wrong:
            raise ScenarioError(message, prefix + key)
    if job.published and (fault := name_fault(job.published)):
        raise ScenarioError(f"not a pattern of files: {fault}", f"{prefix}published")
    plain = Submit(source=job.source, sink=job.sink)
    for origin, keys in _DETERMINED_KEYS.items():
        for key in keys.split() if getattr(job, origin) else ():
            if getattr(job, key) != getattr(plain, key):
                raise ScenarioError(f"`{origin}` determines this: remove `{key}`", prefix + key)
    check_job_size(job, prefix)
    with under_key(prefix):
        check_job(job)


def _durations(scenario: Scenario) -> Iterator[tuple[str, str]]:
    """Yield the key path and the text of each duration in the scenario."""
    yield "duration", scenario.duration
    yield "sample_every", scenario.sample_every
    if scenario.epoch_within:
        yield "epoch_within", scenario.epoch_within
    yield "contact_light", scenario.contact_light
    yield "node.commit", scenario.node.commit
    yield "emulator.switch", scenario.emulator_rules.switch
    for key in ("packets", "letters"):
        for index, flow in enumerate(getattr(scenario, key)):
            yield f"{key}[{index}].lifetime", flow.lifetime
    for index, cable in enumerate(scenario.cables):
        yield f"cables[{index}].light", cable.light
    for index, window in enumerate(scenario.contacts):
        yield f"contacts[{index}].from", window.begin
        yield f"contacts[{index}].to", window.finish
    if scenario.liveness is not None:
        yield "liveness.within", scenario.liveness.within
        if isinstance(scenario.liveness.overtime, str):
            yield "liveness.overtime", scenario.liveness.overtime


def _instants(scenario: Scenario) -> Iterator[tuple[str, str]]:
    """Yield the key path and the text of each `at` value, which is a time after the start."""
    for key in ("timeline", "jobs", "packets", "letters"):
        for index, item in enumerate(getattr(scenario, key)):
            yield f"{key}[{index}].at", item.at
    for index, program in enumerate(scenario.programs or ()):
        yield f"programs[{index}].at", program.at or "0s"
    if scenario.liveness is not None:
        yield "liveness.at", scenario.liveness.at


def _parse(parse: Callable[[str], Any], text: str, where: str) -> Any:
    with at_key(where):
        return parse(text)


def _convert(data: dict[str, Any], kind: Any) -> Any:
    """Convert data to the type `kind`, or raise a `ScenarioError` with every key that is wrong."""
    data = with_units_as_numbers(data, kind)
    if faults := shape_faults(data, kind):
        raise ScenarioError.from_faults([with_size_advice(fault) for fault in faults])
    return msgspec.convert(data, kind)


# --- the lines of a Python experiment -----------------------------------------------------------


def script_document(path: Path) -> ParsedDocument:
    """Return the lines of the keys in the `SCENARIO` literal of an experiment, without its data."""
    lines: dict[str, int] = {}
    for node in ast.parse(read_user_text(path)).body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            if any(isinstance(target, ast.Name) and target.id == "SCENARIO" for target in targets):
                lines.update(_literal_lines(node.value, ""))
    return ParsedDocument({}, lines, str(path), is_terse=True)


def _literal_lines(value: ast.expr, path: str) -> Iterator[tuple[str, int]]:
    if path:
        yield path, value.lineno
    if isinstance(value, ast.Dict):
        for key, item in zip(value.keys, value.values, strict=True):
            if isinstance(key, ast.Constant) and isinstance(key.value, str):
                yield from _literal_lines(item, f"{path}.{key.value}".lstrip("."))
    elif isinstance(value, ast.List | ast.Tuple):
        for index, item in enumerate(value.elts):
            yield from _literal_lines(item, f"{path}[{index}]")


# --- writing ------------------------------------------------------------------------------------


def to_toml(scenario: Scenario) -> str:
    """Serialise a scenario as TOML that parses back to an equal scenario, omitting
    default values.
    """
    data = _written(scenario) | {"sample_every": scenario.sample_every}
    if scenario.sample_every == default_sample_every(scenario):
        del data["sample_every"]
    if decides_duration(scenario):
        data["duration"] = scenario.duration  # Without it, even 60s would follow the requests.
    for job in data.get("jobs", ()):
        del job["do"]  # [[jobs]] are always `submit`
    question = " ".join(scenario.question.split())
    return format_toml(data, [f"Question: {question}"] if question else [])


def _written(value: Any) -> Any:
    """Return a value as dicts and lists, without the fields that have their default values."""
    if isinstance(value, tuple | list):
        return [_written(item) for item in value]
    if not isinstance(value, msgspec.Struct):
        return value
    config = value.__struct_config__
    table = {config.tag_field: config.tag} if config.tag_field else {}
    for key, field in fields_of(type(value)).items():
        item = getattr(value, field.name)
        has_factory = field.default_factory is not msgspec.NODEFAULT
        if item not in (None, field.default_factory() if has_factory else field.default):
            table[key] = _written(item)
    return table
