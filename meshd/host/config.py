"""The settings of a daemon, and how they are loaded.

The sources, in order of precedence, are the flags of `meshd up`, the `MESHD_*` environment
variables, `config.toml` in the daemon's home, and the defaults.
"""

import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from meshd.base.child_python import python_command
from meshd.base.intake.documents import (
    DocumentError,
    ParsedDocument,
    edit_toml,
    parse_toml,
)
from meshd.base.intake.key_faults import shape_faults
from meshd.base.intake.places import name_of_place, split_places
from meshd.base.names import did_you_mean
from meshd.base.units import parse_duration, parse_mebibytes
from meshd.core.storage import Retention
from meshd.host.adapters.address import host_and_port, split_address
from meshd.host.adapters.atomic_file import unwritable_error, write_atomically
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.setting_units import AGES, RETENTION_MAX_NS, respell_units
from meshd.scheduler.power.spacecraft import is_craft_file, spacecraft_named
from protocols.bounds import DECLARED_SPEED_MAX, DECLARED_SPEED_MIN
from protocols.errors import InputError
from protocols.faults import KeyFault, KeyPath
from protocols.jobspec import Accelerator
from protocols.transfer_budget import (
    DAEMON_THROUGHPUT_BPS,
    TRANSFER_MEMORY_MB,
    TRANSFER_MEMORY_MB_MAX,
)
from protocols.types import HOUR, MINUTE

JOIN_VARIABLE = "MESHD_JOIN"
"""Environment variable that gives the token of `meshd up --join`. It is not a setting."""

PREFIX = "MESHD_"
"""Prefix of the environment variables that override settings, as in `MESHD_SLOTS`."""

FILE = "config.toml"
"""Name of the configuration file in the daemon's home."""

SHARE_FILE = "config-0.11.toml"
"""Name of the file in which release 0.11.0 saves `share`. It is read as a part of config.toml."""

LISTS = (
    "listen",
    "announce",
    "catalog",
    "stations",
    "bookings",
    "trust",
    "accept_tokens",
    "bootstrap",
    "link",
    "label",
    "accelerator",
    "python",
    "share",
)
"""The settings that take a list of values. A single string is accepted as a list of one."""

RIVALS = {
    "constellation": "catalog",
    "catalog": "constellation",
    "satellite": "city",
    "city": "satellite",
}
"""Mutually exclusive settings. A flag or variable for one overrides the other in config.toml."""

RETIRED = ("allow_takeover", "require_encryption")
"""Settings that earlier releases have saved in config.toml, and that now always hold."""

PASS_TOLERANCE_MAX_NS = 5 * MINUTE
"""Largest accepted value of the setting `pass_tolerance`."""

MEMORY_MB_MIN = 16
"""Smallest accepted value of the setting `memory`, which is the lowest limit of a shard."""

MEMORY_MB_MAX = 1 << 26
"""Largest accepted value of the setting `memory`, in mebibytes, which is 64 TiB."""

_GPU_LIST = re.compile(r"all|none|(\d+|GPU-[0-9a-f-]+)(,(\d+|GPU-[0-9a-f-]+))*")
"""Pattern of the setting `gpus`."""

Text = Annotated[str, Meta(max_length=1_024)]

SandboxLevel = Literal["basic", "strict", "off"]
"""The levels at which a daemon can confine jobs (see `meshd/host/workers/sandbox/policy.py`)."""


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All settings of a daemon. Each is a flag, an environment variable and a key of
    config.toml.
    """

    name: Annotated[str, Meta(max_length=64)] = ""
    """Human-readable name of this node. Defaults to its site, or else to the end of its id."""
    listen: Annotated[tuple[Text, ...], Meta(min_length=1, max_length=8)] = (
        "/ip4/127.0.0.1/tcp/0",
    )
    """Addresses to listen on, as multiaddrs or HOST:PORT. Host 0.0.0.0 means all interfaces, and
    port 0 any free port.
    """
    announce: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()
    """Addresses that other nodes should dial instead of the listen addresses, such as a port mapped
    through NAT.
    """
    constellation: Text = ""
    """The constellation, as the name of a preset or as a constellation code."""
    catalog: Annotated[tuple[Text, ...], Meta(max_length=1_024)] = ()
    """Files or folders of orbital elements or ephemerides, used instead of `constellation`."""
    stations: tuple[Text, ...] = ()
    """Ground stations, as cities, NAME=LAT,LON,METRES or files. Every node must list the same
    stations in the same order.
    """
    bookings: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    """Files of booked passes, as CSV or as ION or HDTN plans. A station with bookings uses no other
    pass. Every node must have the same bookings.
    """
    satellite: Text = ""
    """The satellite that this node runs on. Cannot be combined with `city`."""
    city: Text = ""
    """The ground station that this node runs at, which must be one of `stations`."""
    isl: Text = ""
    """The policy for inter-satellite links: plus-grid, fitted, nearest, lattice, none or
    FILE.py:FUNCTION. The default depends on the constellation.
    """
    routing: Text = ""
    """A custom routing rule, as FILE.py:FUNCTION. By default, packets take the route with the
    earliest arrival.
    """
    placement: Text = ""
    """A custom rule for placing the shards of jobs that this node coordinates, as
    FILE.py:FUNCTION. By default, each shard runs where its result arrives first.
    """
    announce_condition: bool = False
    """Whether to announce this node's battery charge, temperature and queued work at least once a
    minute, for the placement rules of other nodes.
    """
    terminals: Annotated[int, Meta(ge=1, le=8)] | None = None
    """Number of laser terminals on each satellite. Defaults to 4, unless the constellation defines
    another number.
    """
    min_elevation_deg: Annotated[float, Meta(ge=0, le=90)] | None = None
    """Minimum elevation above the horizon at which a ground station can link to a satellite.
    Defaults to the constellation's value.
    """
    cross_plane_latitude_max_deg: Annotated[float, Meta(ge=0, le=90)] | None = None
    """Latitude beyond which laser links between orbital planes are switched off. Defaults to the
    constellation's value.
    """
    ground: Text = ""
    """The satellites that a ground station links to: `all` in view (the default), the `highest`,
    the ones that stay in view the `longest`, or each in turn for a `fair` share of the time.
    """
    antennas: Annotated[int, Meta(ge=1, le=64)] | None = None
    """Number of antennas at each ground station. Ignored if stations link to all satellites in
    view.
    """
    link: Annotated[tuple[Text, ...], Meta(max_length=32)] = ()
    """Further link parameters that override the constellation's defaults, each as KEY=VALUE, such
    as `isl_range_max_km=5000`.
    """
    pass_tolerance: Text = "3m"
    """Mission time before and after a predicted pass in which its link is dialled and used, as a
    duration of at most `5m`. With `0s`, links keep exactly to the plan.
    """
    slots: Annotated[int, Meta(ge=0, le=4_096)] = 1
    """Number of shards that this node runs concurrently."""
    memory: Text | int = ""
    """Memory that shards may reserve on this node, such as `8G`, or a number of MiB. Defaults to
    that of the machine or its container, which a shard may exceed if no node is larger.
    """
    compute_speed: Annotated[float, Meta(ge=DECLARED_SPEED_MIN, le=DECLARED_SPEED_MAX)] = 1.0
    """Speed of one slot, relative to the other nodes. At 4, placement expects a shard to take a
    quarter of its `estimate_s` here.
    """
    craft: Text = "none"
    """The spacecraft model that simulates this node's battery and radiator: a built-in name, a
    spacecraft file, or `none` for mains power.
    """
    label: Annotated[tuple[Annotated[str, Meta(max_length=64)], ...], Meta(max_length=16)] = ()
    """Labels of this node, such as `gpu`, which jobs can require for placement."""
    accelerator: Annotated[tuple[Accelerator, ...], Meta(max_length=8)] = ()
    """ONNX execution providers to offer to jobs, such as `cuda`; `cpu` offers none. By default,
    every provider that starts successfully is offered.
    """
    gpus: Text = "all"
    """The NVIDIA GPUs to offer: `all`, `none`, or their UUIDs or indexes with commas between them.
    The daemon's `CUDA_VISIBLE_DEVICES` narrows that further.
    """
    allow_command: bool = False
    """Whether to run shards of kind `command`, which can execute any program as the daemon's user,
    within the limits of `sandbox`.
    """
    python: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()
    """Paths of Python interpreters to offer to jobs, besides the daemon's own and those on its
    PATH. Each takes the place of those with the same minor version.
    """
    environments_max_mb: Annotated[int, Meta(ge=1)] = 8_192
    """Disk space for cached Python environments and unpacked container images, in MiB. The least
    recently used are evicted."""
    sandbox: SandboxLevel = "strict"
    """Level of the sandbox. `strict` leaves a program its own folder, the system and `share`, and
    no network. `basic` adds the node's network, and `off` confines nothing.
    """
    share: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    """Folders and devices that this node's programs may read, each as PATH, or also change, as
    PATH:rw.
    """
    accept_jobs: Literal["auto", "yes", "no"] = "auto"
    """Whether to run work submitted by other nodes. `auto` does so only if all listen and announce
    addresses are loopback addresses, and never for the nodes of another operator.
    """
    trust: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    """The `operator.toml` file of each operator to trust. By default, a daemon trusts the operator
    of its own certificate, and without one it is certified by the user's personal operator.
    """
    certificate: Text = ""
    """Path of this node's certificate. Defaults to `node.cert` in the daemon's home."""
    bootstrap: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    """Addresses of nodes to dial whenever this node is cut off."""
    emulate_light: bool = False
    """Whether to delay each frame by the light time of its contact, for experiments."""
    emulate_rate_mbps: Annotated[float, Meta(ge=0.1)] | None = None
    """Bandwidth limit on each link in Mb/s, for experiments. Unlimited by default."""
    access: Text = ""
    """Access profile whose delay and outages are added to all links, as if this node were behind a
    user terminal: `starlink` or a file. It is for experiments, and implies `emulate_light`.
    """
    upsets: Annotated[float, Meta(ge=0)] = 0.0
    """Rate of simulated radiation upsets, for experiments: corrupted results per hour of computing
    in a quiet low orbit. The rate is higher in the South Atlantic Anomaly (see
    `meshd/scheduler/power/radiation.py`).
    """
    epoch: Text = ""
    """Mission time at startup, as `TIME`, or `TIME@REAL_TIME` to fix the mission time at a given
    real time. Defaults to the current UTC time.
    """
    speed: Annotated[float, Meta(gt=0, le=10_000)] = 1.0
    """Rate of the mission clock, in mission seconds per real second. It speeds up the orbits, not
    computation; see `compute_speed`.
    """
    blobs_max_mb: Annotated[int, Meta(ge=1)] | None = None
    """Disk space for blobs, in MiB. Defaults to half of the space that would be free without
    them at startup, but at least 2,048.
    """
    files_max_age: Text = ""
    """Age at which this node removes a file that it has published, such as `30d`. By default,
    files stay until a user or a standing job removes them.
    """
    files_max_mb: Annotated[int, Meta(ge=1)] | None = None
    """Total size of this node's published files, in MiB, beyond which it removes the oldest. By
    default, new files are refused when the store is full.
    """
    results_max_age: Text = ""
    """Age at which this node deletes the results of an ended job, or a result of a standing job,
    such as `30d`. By default, results stay until a user removes them.
    """
    results_max_mb: Annotated[int, Meta(ge=1)] | None = None
    """Total size of results, in MiB, beyond which this node deletes the oldest. It applies to all
    ended jobs together, and to each standing job separately. By default there is no such limit.
    """
    metrics: Text = ""
    """HOST:PORT at which Prometheus can scrape `/metrics`, without authentication. Disabled by
    default.
    """
    api: Text = ""
    """Loopback HOST:PORT at which the control API is served to clients that present a capability
    (an access token issued by an operator). Disabled by default.
    """
    accept_tokens: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    """Names or ids of other trusted operators whose capabilities this daemon accepts, as it does
    those of its own operator. Such an operator can then grant itself `manage` here.
    """
    public_jobs: bool = False
    """Whether any libp2p client that knows a job's full id may read its status and results, and
    any blob whose CID it knows, without a token.
    """
    log_json: bool = False
    """Whether to write `daemon.log` as JSON lines instead of plain text."""
    record: Text = ""
    """Path of a file in which to record all events for `meshsim replay`. Disabled by default."""
    record_max_mb: Annotated[int, Meta(ge=1)] = 1_024
    """File size in MB at which recording stops."""
    transfer_memory_mb: (
        Annotated[int, Meta(ge=TRANSFER_MEMORY_MB, le=TRANSFER_MEMORY_MB_MAX)] | None
    ) = None
    """Memory budget for data in flight, in MiB, from which all windows of transfers are derived.
    A daemon whose buffers are all full uses a multiple of it. By default it follows from the
    planned links, `throughput_bps` and the memory, and is between 64 and 2,048.
    """
    throughput_bps: Annotated[float, Meta(ge=1, le=1e15)] = DAEMON_THROUGHPUT_BPS
    """Data rate that this node can sustain, such as `10Gb/s`. It only sizes the default of
    `transfer_memory_mb`, and limits no link.
    """
    compress: bool = True
    """Whether to compress the files, letters, logs and orders that this node sends on slow routes.
    A relay sees their lengths, which then depend on their content.
    """

    @property
    def site(self) -> str:
        """Name of the satellite or ground station that this node runs on; empty if it has none."""
        return self.satellite or name_of_place(self.city)

    @property
    def accepts_remote_jobs(self) -> bool:
        """Whether the node runs work from other nodes, with `accept_jobs = "auto"` resolved."""
        if self.accept_jobs == "auto":
            return all(
                is_loopback(split_address(address)[1]) for address in self.listen + self.announce
            )
        return self.accept_jobs == "yes"

    @property
    def memory_mb(self) -> int | None:
        """The setting `memory` in mebibytes, or None if it is not set."""
        return None if self.memory == "" else parse_mebibytes(str(self.memory))

    @property
    def file_retention(self) -> Retention:
        """The settings `files_max_age` and `files_max_mb`."""
        return _retention(self.files_max_age, self.files_max_mb)

    @property
    def result_retention(self) -> Retention:
        """The settings `results_max_age` and `results_max_mb`."""
        return _retention(self.results_max_age, self.results_max_mb)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of shard that this node is allowed to run."""
        return ("onnx", "wasm", "command") if self.allow_command else ("onnx", "wasm")


def _retention(age: str, size_mb: int | None) -> Retention:
    return Retention(parse_duration(age) if age else 0, (size_mb or 0) << 20)


def load_config(
    home: Path, flags: Mapping[str, Any], environ: Mapping[str, str] | None = None
) -> Config:
    """Merge flags, environment variables and config.toml into a validated `Config`.

    Args:
        home: The daemon's home folder, which may contain config.toml.
        flags: Command-line values by setting name. None means that a flag was not given.
        environ: The environment variables; `os.environ` by default.

    Raises:
        InputError: "bad-config" if a setting is unknown, is invalid or conflicts with another;
            "bad-address" or "unknown-craft" for a malformed address or an unknown spacecraft.
    """
    layers = _layers(home, flags, os.environ if environ is None else environ)
    merged = {key: value for layer in layers for key, value in layer.items()}
    config = _convert(ParsedDocument(merged, source="the command line"), is_stored=False)
    if faults := list(_merged_faults(config)):
        stored = [fault for fault in faults if fault.place[0] in layers[0]]
        lines = [fault.message for fault in faults if fault not in stored]
        lines += _read_file(home).report(stored).splitlines()
        raise InputError(faults[0].code or "bad-config", "\n".join(lines))
    return config


def up_command(home: Path, flags: Mapping[str, Any]) -> list[str]:
    """Return the command line that runs `meshd up` in a home, with flags given by setting name."""
    command = python_command("-m", "meshd.cli", "up", "--home", str(home))
    for key, value in flags.items():
        name = key.replace("_", "-")
        if isinstance(value, bool):
            command.append(f"--{name}" if value else f"--no-{name}")
        elif value is not None:
            command += [f"--{name}={each}" for each in (value if key in LISTS else [value])]
    return command


def sources_of(home: Path, flags: Mapping[str, Any]) -> dict[str, str]:
    """Return the source of each setting: "flag", a variable's name, "config.toml" or "default"."""
    file, environment, given = _layers(home, flags, os.environ)
    return (
        dict.fromkeys(Config.__struct_fields__, "default")
        | dict.fromkeys(file, FILE)
        | {key: PREFIX + key.upper() for key in environment}
        | dict.fromkeys(given, "flag")
    )


def _layers(
    home: Path, flags: Mapping[str, Any], environ: Mapping[str, str]
) -> list[dict[str, Any]]:
    """Return the settings from the file, the environment and the flags, in increasing precedence.

    File settings that a flag or variable overrides or excludes are omitted.
    """
    environment = _from_environment(environ)
    given = {key: value for key, value in flags.items() if value is not None}
    above = environment | given
    replaced = {*RETIRED, *above, *(rival for key, rival in RIVALS.items() if above.get(key))}
    file: dict[str, Any] = {}
    for document in (_read_file(home, SHARE_FILE), _read_file(home)):
        kept = {key: value for key, value in document.data.items() if key not in replaced}
        _convert(replace(document, data=kept))
        file |= kept
    return [file, environment, given]


def _merged_faults(config: Config) -> Iterator[KeyFault]:
    """Yield the conflicts between settings, and the errors in addresses and in `craft`."""
    if config.constellation and config.catalog:
        yield KeyFault(("catalog",), "give either a constellation or a catalog, not both")
    for index, address in enumerate(config.listen):
        yield from _refusal(("listen", index), split_address, address)
    for index, address in enumerate(config.announce):
        yield from _refusal(("announce", index), _check_announced, address)
    if config.api:
        yield from (KeyFault(("api",), message) for message in _api_faults(config))
    if not is_craft_file(config.craft):  # a file that is gone must not block `meshd config`
        yield from _refusal(("craft",), spacecraft_named, config.craft)
    if config.satellite and config.city:
        yield KeyFault(("city",), "give either a satellite or a city, not both")
    if not (config.constellation or config.catalog):
        advice = "add --constellation PRESET or --catalog FILE"
        if config.site:
            key = "satellite" if config.satellite else "city"
            yield KeyFault((key,), f"{config.site!r} needs a constellation: {advice}")
        if config.bookings:
            yield KeyFault(("bookings",), f"bookings need a constellation: {advice}")


def _refusal(place: KeyPath, parse: Callable[[str], object], text: str) -> Iterator[KeyFault]:
    try:
        parse(text)
    except InputError as error:
        yield KeyFault(place, error.message, error.code)


def _check_announced(address: str) -> None:
    host, port = host_and_port(split_address(address)[1])
    if host in ("0.0.0.0", "::") or not port:
        message = f"no node can dial --announce {address}: name a host and its port"
        raise InputError("bad-config", message)


def _api_faults(config: Config) -> Iterator[str]:
    if not config.api.startswith(("127.", "localhost:", "[::1]:")):
        yield (
            f"--api {config.api} is open to other machines, and capabilities would travel in the "
            "clear: use a loopback port, such as 127.0.0.1:9470, behind a TLS proxy or SSH tunnel"
        )


def read_settings(home: Path, names: Iterable[str] = (SHARE_FILE, FILE)) -> dict[str, Any]:
    """Return the unvalidated contents of the files of settings, which need not exist.

    Raises:
        InputError: "bad-config" if the file cannot be read or is not valid TOML.
    """
    return {key: value for name in names for key, value in _read_file(home, name).data.items()}


def write_settings(home: Path, changes: Mapping[str, Any]) -> dict[str, Any]:
    """Update the files of settings and return the entries that actually changed.

    A value of None removes its key.

    Raises:
        MeshError: "unwritable-file" if a file cannot be written.
    """
    before = read_settings(home)
    _write_file(home, FILE, changes)
    _write_file(home, SHARE_FILE, dict.fromkeys(changes))
    return {key: value for key, value in changes.items() if before.get(key) != value}


def _write_file(home: Path, name: str, changes: Mapping[str, Any]) -> None:
    """Update one file of settings atomically, unless it has the values already."""
    before = read_settings(home, [name])
    path = (home / name).resolve()
    changed = {key: value for key, value in changes.items() if before.get(key) != value}
    if not changed:
        return
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.touch(mode=0o600)
        os.close(os.open(path, os.O_WRONLY))  # Fail now if the file is read-only.
        text = edit_toml(read_user_settings(path), changed)
        mode = stat.S_IMODE(path.stat().st_mode)
    except OSError as error:
        raise unwritable_error(path, error) from None
    write_atomically(path, text.encode(), mode)


def _read_file(home: Path, name: str = FILE) -> ParsedDocument:
    path = home / name
    try:
        return (
            parse_toml(read_user_settings(path), str(path)) if path.exists() else ParsedDocument({})
        )
    except DocumentError as error:
        raise InputError("bad-config", str(error)) from None
    except InputError as error:
        raise InputError("bad-config", error.message) from None
    except OSError as error:
        raise InputError("bad-config", f"{path}: {error}") from None


def _from_environment(environ: Mapping[str, str]) -> dict[str, Any]:
    """Read the settings from `MESHD_*` variables, in which lists are separated by commas."""
    settings: dict[str, Any] = {}
    for name in Config.__struct_fields__:
        text = environ.get(PREFIX + name.upper())
        if text is not None and name == "stations":
            settings[name] = split_places([text])
        elif text is not None:
            settings[name] = text.split(",") if name in LISTS else text
    _convert(ParsedDocument(settings, source="the environment"))
    return settings


def check_key(key: str, source: str) -> None:
    """Check that `key` is the name of a setting.

    Raises:
        InputError: "bad-config" if it is not. The message names `source` and suggests a similar
            key.
    """
    if key not in Config.__struct_fields__:
        hint = did_you_mean(key, Config.__struct_fields__)
        raise InputError("bad-config", f"{source}: unknown key {key!r}{hint}")


def check_settings(settings: Mapping[str, Any]) -> None:
    """Check the types and ranges of some settings, and raise "bad-config" with all errors."""
    _convert(ParsedDocument(dict(settings)), is_stored=False)


def _convert(document: ParsedDocument, *, is_stored: bool = True) -> Config:
    """Return the settings of one source, or raise "bad-config" with all of its errors."""
    data = document.data
    for key in LISTS:
        if isinstance(data.get(key), str):
            data[key] = [data[key]] if data[key] else []
    faults = respell_units(document, is_stored=is_stored)
    unread = {fault.place for fault in faults}
    faults += [
        each for each in shape_faults(data, Config, strict=False) if each.place not in unread
    ]
    wrong = {fault.place[0] for fault in faults}
    config = msgspec.convert({key: data[key] for key in data.keys() - wrong}, Config, strict=False)
    for key, allowed in _out_of_range(config):
        faults.append(KeyFault((key,), f"{key} must be {allowed}, not {data[key]!r}"))
    if faults:
        raise InputError("bad-config", document.report(faults))
    return config


def _out_of_range(config: Config) -> Iterator[tuple[str, str]]:
    """Yield the key of each invalid size or duration, with a description of the valid values."""
    if not _is_within(parse_duration, config.pass_tolerance, 0, PASS_TOLERANCE_MAX_NS):
        minutes = PASS_TOLERANCE_MAX_NS // MINUTE
        yield "pass_tolerance", f"a duration from 0s to {minutes}m, such as 90s"
    if not _is_within(lambda each: each.memory_mb, config, MEMORY_MB_MIN, MEMORY_MB_MAX):
        sizes = f"from {MEMORY_MB_MIN}M to {MEMORY_MB_MAX >> 20}T"
        yield "memory", f"a size {sizes}, such as 8G, or that in MiB"
    if not _GPU_LIST.fullmatch(config.gpus):
        yield "gpus", "all, none, or UUIDs or indexes as nvidia-smi -L shows them, with commas"
    for key in AGES:
        age = getattr(config, key)
        if age and not _is_within(parse_duration, age, 1, RETENTION_MAX_NS):
            days = RETENTION_MAX_NS // (24 * HOUR)
            yield key, f"a duration above 0 and up to {days}d, such as 30d"


def _is_within(parse: Callable[[Any], int | None], value: object, low: int, high: int) -> bool:
    with suppress(InputError):
        number = parse(value)
        return number is None or low <= number <= high
    return False


def is_loopback(address: str) -> bool:
    """Return whether a multiaddr can be reached only from this machine."""
    plain = address.replace("/localhost./", "/localhost/")
    return plain.startswith(("/ip4/127.", "/ip6/::1/", "/dns/localhost/", "/dns4/localhost/"))
