"""The commands that start and stop a daemon: up, down and drain.

Each flag of `meshd up` is a key of `config.toml` too (`meshd/config.py`).
"""

from __future__ import annotations

import fcntl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.adapters.address import split_address
from meshd.adapters.disk_space import check_space
from meshd.adapters.processes import processor_seconds
from meshd.adapters.terminal import print_json, print_status, print_warning
from meshd.cli.config import describe_remembered, remember
from meshd.cli.detach import fork_daemon
from meshd.cli.output import OPEN_WARNING, Home, Json, Stations
from meshd.client.connection import Client
from meshd.config import LISTS, Config, home_folder, load_config, read_settings
from meshd.intake.places import split_places
from meshd.watchdog import Watchdog
from protocols.errors import MeshError

STALL_S = 30.0
"""A daemon that is asked to stop may do nothing for so long."""

POLL_S = 0.05
WAIT_VARIABLE = "MESHD_WAIT_FOR_CLOCK"


def _flag(*names: str, help: str) -> Any:
    return typer.Option(*names, help=help, show_default=False)


Text = str | None
Number = int | None
Texts = list[str] | None
Switch = bool | None

NameFlag = Annotated[Text, _flag("--name", help="A name for this node.")]
ListenFlag = Annotated[
    Texts,
    _flag("--listen", help="Address to listen on [/ip4/127.0.0.1/tcp/0]; repeatable."),
]
AnnounceFlag = Annotated[
    Texts,
    _flag(
        "--announce",
        help="Address for others to dial, as a mapped port [this machine's]; repeatable.",
    ),
]
SatelliteFlag = Annotated[Text, _flag("--satellite", help="The satellite that this node is.")]
CityFlag = Annotated[Text, _flag("--city", help="The station that this node is.")]
ConstellationFlag = Annotated[
    Text, _flag("--constellation", help="The sky: a preset (meshd constellations) or a code.")
]
CatalogFlag = Annotated[
    Texts,
    _flag(
        "--catalog",
        help="The sky: a file or folder of TLE, OMM, OEM or operators' ephemerides; repeatable.",
    ),
]
SlotsFlag = Annotated[Number, _flag("--slots", help="Shards run at the same time [1].")]
CraftFlag = Annotated[
    Text,
    _flag(
        "--craft",
        help="Battery and radiator: odc, ai1, cubesat, bench or none; odc:cone adds penumbra "
        "[none].",
    ),
]
AcceleratorFlag = Annotated[
    Texts, _flag("--accelerator", help="Offer jobs this one, as cuda; repeatable [all that start].")
]
LabelFlag = Annotated[
    Texts, _flag("--label", help="A property that jobs may require, as gpu; repeatable.")
]
CommandFlag = Annotated[
    Switch,
    _flag("--allow-command/--no-allow-command", help="Run shards that are programs, as your user."),
]
AcceptFlag = Annotated[
    Text, _flag("--accept-jobs", help="Run work of other nodes: auto, yes or no [auto].")
]
TrustFlag = Annotated[
    Texts,
    _flag("--trust", help="The operator.toml of an operator to trust; repeatable [open to all]."),
]
CertificateFlag = Annotated[
    Text, _flag("--certificate", help="This node's certificate [node.cert in its home].")
]
BootstrapFlag = Annotated[
    Texts, _flag("--bootstrap", help="Address of a node to join the mesh by; repeatable.")
]
LightFlag = Annotated[
    Switch, _flag("--emulate-light/--no-emulate-light", help="Delay frames by their light time.")
]
RateFlag = Annotated[
    float | None, _flag("--emulate-rate-mbps", help="Send at most so many Mb/s on each link.")
]
UpsetsFlag = Annotated[
    float | None,
    _flag("--upsets", help="For experiments: results changed by radiation, an hour of work [0]."),
]
EpochFlag = Annotated[
    Text, _flag("--epoch", help="Mission time at start: TIME or TIME@REAL_TIME [now].")
]
SpeedFlag = Annotated[float | None, _flag("--speed", help="Speed of the mission clock [1].")]
IslFlag = Annotated[
    Text,
    _flag("--isl", help="Lasers: plus-grid, fitted, nearest or FILE.py:FUNCTION [by the sky]."),
]
RoutingFlag = Annotated[
    Text, _flag("--routing", help="A routing rule of your own: FILE.py:FUNCTION [delay].")
]
TerminalsFlag = Annotated[Number, _flag("--terminals", help="Lasers of a satellite [4].")]
GroundFlag = Annotated[
    Text,
    _flag("--ground", help="Satellites that a station links to: all, highest, longest [all]."),
]
AntennasFlag = Annotated[
    Number, _flag("--antennas", help="Antennas of a station, unless it links to all [1].")
]
LinkFlag = Annotated[
    Texts,
    _flag("--link", help="Another link rule, as acquisition=15s; repeatable."),
]
BlobsFlag = Annotated[
    Number, _flag("--blobs-max-mb", help="Disk for blobs, in MB [half of the free disk].")
]
MetricsFlag = Annotated[
    Text, _flag("--metrics", help="HOST:PORT for Prometheus, as 127.0.0.1:9469 [none].")
]
ApiFlag = Annotated[
    Text, _flag("--api", help="HOST:PORT of the API for users with a capability [none].")
]
LogJsonFlag = Annotated[
    Switch, _flag("--log-json/--no-log-json", help="Write daemon.log as lines of JSON.")
]
RecordFlag = Annotated[
    Text, _flag("--record", help="Record all events in a file, for meshsim replay.")
]
RecordMaxFlag = Annotated[
    Number, _flag("--record-max-mb", help="Size at which the recording ends, in MB [1024].")
]
WaitFlag = Annotated[
    bool,
    typer.Option(
        "--wait-for-clock",
        envvar=WAIT_VARIABLE,
        help="First wait until the clock is synchronised, 60 s at most.",
    ),
]
NewStoreFlag = Annotated[
    bool,
    typer.Option(
        "--new-store", help="Set a lost or damaged store aside, with its letters and jobs."
    ),
]
DetachFlag = Annotated[
    bool, typer.Option("--detach", "-d", help="Run in the background, log to a file.")
]


def up(
    context: typer.Context,
    name: NameFlag = None,
    listen: ListenFlag = None,
    announce: AnnounceFlag = None,
    satellite: SatelliteFlag = None,
    city: CityFlag = None,
    constellation: ConstellationFlag = None,
    catalog: CatalogFlag = None,
    stations: Stations = None,
    slots: SlotsFlag = None,
    craft: CraftFlag = None,
    label: LabelFlag = None,
    accelerator: AcceleratorFlag = None,
    allow_command: CommandFlag = None,
    accept_jobs: AcceptFlag = None,
    trust: TrustFlag = None,
    certificate: CertificateFlag = None,
    bootstrap: BootstrapFlag = None,
    emulate_light: LightFlag = None,
    emulate_rate_mbps: RateFlag = None,
    upsets: UpsetsFlag = None,
    epoch: EpochFlag = None,
    speed: SpeedFlag = None,
    isl: IslFlag = None,
    routing: RoutingFlag = None,
    terminals: TerminalsFlag = None,
    ground: GroundFlag = None,
    antennas: AntennasFlag = None,
    link: LinkFlag = None,
    blobs_max_mb: BlobsFlag = None,
    metrics: MetricsFlag = None,
    api: ApiFlag = None,
    log_json: LogJsonFlag = None,
    record: RecordFlag = None,
    record_max_mb: RecordMaxFlag = None,
    wait_for_clock: WaitFlag = False,
    new_store: NewStoreFlag = False,
    detach: DetachFlag = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Start a daemon; it runs until Ctrl-C, or `meshd down`.

    Flags are remembered for the next start (meshd config show), except --record, --epoch, --speed
    and --upsets.

    Example: meshd up --name alice --detach
    """
    _start(home, _flags(context.params), wait_for_clock, new_store, detach, json)


def _start(
    home: Path | None,
    flags: dict[str, Any],
    wait_for_clock: bool,
    new_store: bool,
    detach: bool,
    json: bool,
) -> None:
    folder = home_folder(home)
    config = load_config(folder, flags)
    _check_new_addresses(flags["listen"] or (), folder)
    check_space(folder)  # here, since the log of a detached daemon could not report it
    if new_store:
        _renew_store(folder)
    remembered = describe_remembered(folder, config, flags)

    def started(facts: Mapping[str, Any]) -> None:
        remember(folder, config, flags)
        for line in remembered:
            print_status(line)
        _introduce(facts, json, home)

    def started_in_background(facts: Mapping[str, Any]) -> None:
        _introduce(facts, False, home)

    if detach and (facts := fork_daemon(folder)) is not None:
        started(facts)
        return
    on_started = started_in_background if detach else started
    _import_daemon()(folder, config, on_started, print_status, wait_for_clock)


def _renew_store(home: Path) -> None:
    from meshd.adapters.home_lock import HomeLock
    from meshd.adapters.lost_store import STORE, set_store_aside
    from meshd.adapters.store import Store

    with HomeLock(home), closing(Store(home / STORE)) as store:
        kept = set_store_aside(home)
        store.open()
    print_warning("starting with an empty store" + (f"; the old one is {kept}" if kept else ""))


def _check_new_addresses(listen: Sequence[str], home: Path) -> None:
    """One that this machine once had is a warning of the daemon; one it never had is a mistake."""
    from meshd.adapters.interfaces import own_ip, read_interfaces

    for _, address in map(split_address, listen):
        known = address in read_settings(home).get("listen", ())
        if not known and own_ip(address) is None:
            own = ", ".join(["127.0.0.1", *read_interfaces()])
            message = f"{address} is not of this machine, which has {own}; 0.0.0.0 is all of them"
            raise MeshError("cannot-listen", f"{message}, and --announce names a mapped port")


def _import_daemon() -> Callable[..., None]:
    """Of all commands this one alone loads trio and py-libp2p, in the daemon's own process."""
    from meshd.adapters.libp2p.slim_import import import_libp2p

    import_libp2p()
    from meshd.daemon.up import run_daemon

    return run_daemon


def _flags(parameters: dict[str, Any]) -> dict[str, Any]:
    """The flags that are fields of the configuration; None for one that is not given."""
    flags = {key: parameters.get(key) for key in Config.__struct_fields__}
    flags["stations"] = split_places(parameters["stations"])
    return flags | {name: flags[name] or None for name in LISTS}


def _introduce(facts: Mapping[str, Any], json: bool, home: Path | None) -> None:
    """Print the identity of a daemon that is up, and the commands that use it."""
    if json:
        print_json(facts)
    else:
        print_status(f"{facts['name']} is up at {facts['home']}, process {facts['pid']}")
        print_status(f"id       {facts['id']}")
        for address in facts["addresses"]:
            print_status(f"address  {address}")
        if facts["addresses"]:
            print_status(f"connect with: meshd connect {facts['addresses'][0]}")
        if home is not None:
            print_status(f"show its state: meshd status --home {facts['home']}")
    if facts["open"]:
        print_warning(OPEN_WARNING)


def down(home: Home = None, json: Json = False) -> None:
    """Stop the daemon, after it has handed over its work.

    See meshd drain. Returns when the daemon's process has ended.

    Example: meshd down --home /tmp/alice
    """
    client = Client(home)
    facts = client.get("/v1/id")
    client.post("/v1/stop")
    watchdog = Watchdog(STALL_S, time.monotonic())
    while _is_up(client):
        now = time.monotonic()
        if watchdog.has_stalled(client.remote or int(processor_seconds(facts["pid"])), now):
            message = f"process {facts['pid']} still uses {facts['home']}, idle for {STALL_S:g} s"
            raise MeshError("time-out", message)
        if watchdog.is_report_due(now):
            print_status(f"waiting for {facts['name']} to hand over its work and stop")
        time.sleep(POLL_S)
    if json:
        print_json({"id": facts["id"], "stopped": True})
    else:
        print_status(f"{facts['name']} ({facts['id']}) has stopped")


def _is_up(client: Client) -> bool:
    """Whether a daemon still locks its home, or still answers where the home is elsewhere."""
    try:
        if client.remote:
            client.get("/v1/id")
            return True
        with (client.home / "lock").open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except (OSError, MeshError):
        return False
    return False


def drain(home: Home = None, json: Json = False) -> None:
    """Hand the daemon's work to other nodes, and accept no more.

    Shards that end within ten seconds finish here, the others are reassigned; packets go to
    neighbours. The daemon stays up, and accepts work again after a restart.

    Example: meshd drain
    """
    rest = Client(home).post("/v1/drain")
    if json:
        print_json(rest)
    else:
        print_status(f"drained: {rest['shards']} shards and {rest['packets']} packets remain here")
