"""The commands that start and stop a daemon: `meshd up` and `meshd down`.

The daemon's settings (`meshd/host/config.py`) can be given as flags of `meshd up` or in
`config.toml`.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from inspect import Parameter, Signature, signature
from pathlib import Path
from typing import Annotated, Any, get_type_hints

from meshd.base.intake.places import split_places
from meshd.base.options import Option
from meshd.cli.config import check_shares, describe_remembered, remember
from meshd.cli.detach import fork_daemon
from meshd.cli.output import (
    NO_OPERATOR_WARNING,
    Antennas,
    Ground,
    Home,
    Isl,
    Json,
    Stations,
    Terminals,
    print_outcome,
)
from meshd.cli.sandbox_report import warn_of_sandbox
from meshd.client.connection import Client
from meshd.client.daemon_exit import await_exit
from meshd.host.adapters.address import split_address
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.lost_store import STORE, check_is_home, set_store_aside
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from meshd.host.config import JOIN_VARIABLE, LISTS, Config, load_config, read_settings
from meshd.host.moved_home import follow_move, record_path
from protocols.errors import InputError, MeshError

WAIT_VARIABLE = "MESHD_WAIT_FOR_CLOCK"
"""Environment variable that enables `--wait-for-clock`. Units from `meshd unit` set it."""


UP_DETAILS = """\
Settings given as flags are saved for the next start (see `meshd config show`), except for
--record, --epoch, --speed, --upsets and --access. With --join, the mesh's operator, the node's
certificate and a bootstrap address are saved, but the token is not. A start script may keep its
--join, because a node that has joined starts without using the token again.

Example: meshd up --name alice --detach"""
"""The help text of `meshd up` after its first line."""

SETTINGS: dict[str, Any] = {
    "name": "Name of this node. Default: its satellite or city, or the end of its id.",
    "listen": "Address to listen on for other nodes, as HOST:PORT or a libp2p multiaddr; port 0 "
    "picks a free port. Can be repeated. Default: /ip4/127.0.0.1/tcp/0.",
    "announce": "Address to advertise to other nodes, such as a port mapped by NAT or a container. "
    "Can be repeated. Default: the addresses that the daemon listens on.",
    "satellite": "Run as this satellite of the constellation, such as iridium-4-2.",
    "city": "Run as this ground station, which must be one of --stations.",
    "constellation": "Constellation for which links are planned: a preset from `meshd "
    "constellations`, or a code such as D:550:53:1584/72/1.",
    "catalog": "File or folder of orbits to use instead of --constellation: TLE, OMM, OEM or "
    "operators' ephemerides. Can be repeated.",
    "stations": Stations,
    "bookings": "File of booked passes: a CSV table of station,satellite,start,end in UTC, or an "
    "ION or HDTN plan. A station with bookings uses no other pass. Can be repeated.",
    "slots": "Number of shards (tasks of jobs) that this node runs at once; 0 runs none. Default: "
    "1.",
    "memory": "Memory that shards may reserve on this node, such as 8G, or a number of MiB. "
    "Default: that of the machine or its container.",
    "compute_speed": "Speed of one slot, relative to the other nodes. At 4, a shard is expected to "
    "take a quarter of its estimate here. Default: 1.",
    "craft": "Spacecraft whose battery and temperature are simulated: odc (a data centre of 100 "
    "kW), ai1 (SpaceX's design of 120 kW), cubesat, bench, a file such as mine.toml, or none for "
    "mains power. Append :cone to model the penumbra, as in odc:cone. Default: none.",
    "label": "Label that jobs can require of a node, such as gpu. Can be repeated.",
    "accelerator": "Hardware accelerator to offer to jobs, such as cuda. Can be repeated. Default: "
    "every accelerator that works on this machine.",
    "gpus": "NVIDIA GPUs to offer to work that asks for some: all, none, or UUIDs or indexes with "
    "commas between them. Default: all that CUDA_VISIBLE_DEVICES shows the daemon.",
    "allow_command": "Allow jobs to run arbitrary programs on this node, as your user and within "
    "--sandbox. Default: not allowed.",
    "python": "Path of a Python to offer to executors and scripts. Can be repeated. Default: only "
    "the daemon's own Python and those on its PATH.",
    "environments_max_mb": "Disk space for the cached Python environments and unpacked images of "
    "jobs, such as 20G, or in MiB. Default: 8192.",
    "sandbox": "Limit programs' reach: strict (their own folder, the system and --share, and no "
    "network), basic (the same files, and this node's network) or off. Default: strict.",
    "share": "Folder or device that this node's programs may read, as PATH, or also change, as "
    "PATH:rw. Can be repeated. Default: none.",
    "accept_jobs": "Whether to run jobs submitted at other nodes: yes, no, or auto (only if all of "
    "this node's addresses are loopback, and never those of another operator). Default: auto.",
    "trust": "Trust the nodes certified by the operator in this operator.toml file. Can be "
    "repeated. Default: the operator of this node's certificate, or else your personal one.",
    "certificate": "Certificate file of this node, from `meshd operator sign`. Default: node.cert "
    "in the home folder.",
    "bootstrap": "Address of a node to dial whenever this one is cut off, in order to join the "
    "mesh. Can be repeated.",
    "emulate_light": "Delay the traffic on each link by its predicted light travel time, for "
    "experiments. Default: off.",
    "emulate_rate_mbps": "Limit the sending rate of each link to this many megabits per second, "
    "for experiments. Default: no limit.",
    "access": "Put this ground node behind an emulated user terminal, for experiments: starlink, "
    "or a profile from `meshsim validate --fit`. Implies --emulate-light. Default: none.",
    "upsets": "Simulate radiation by corrupting this many results per hour of computing, for "
    "experiments. Default: 0.",
    "epoch": "Start the mission clock at this time, such as 2026-06-28T12:00:00Z. TIME@REAL_TIME "
    "sets it to TIME at the real time REAL_TIME, so that several daemons agree. Default: now.",
    "speed": "Speed of the mission clock, in mission seconds per real second. Default: 1.",
    "isl": Isl,
    "routing": "Python function to use as the routing rule, as FILE.py:FUNCTION. Default: delay, "
    "the built-in rule that picks the earliest arrival.",
    "placement": "Python function that places the shards of this daemon's jobs, as "
    "FILE.py:FUNCTION. Default: the built-in rule that picks the earliest result.",
    "announce_condition": "Announce this node's battery charge, temperature and queued work at "
    "least once a minute, for the placement rules of other nodes. Default: not announced.",
    "terminals": Terminals,
    "ground": Ground,
    "antennas": Antennas,
    "link": "Override one link rule, as KEY=VALUE, such as acquisition=15s. Can be repeated.",
    "pass_tolerance": "Dial and use the link of a pass for this long before and after its "
    "predicted time, at most 5m; 0s keeps links exactly to the plan. Default: 3m.",
    "transfer_memory_mb": "Memory budget that sizes the windows of transfers, such as 2G, or in "
    "MiB. Full buffers take a multiple of it. Default: from 64 to 2048, as the planned links "
    "need.",
    "throughput_bps": "Data rate that this node can sustain, such as 10Gb/s. It only sizes the "
    "default of --transfer-memory-mb, and limits no link. Default: 4Gb/s.",
    "compress": "Compress the files, letters, logs and orders that this node sends on slow routes. "
    "Turn it off if one may mix a secret with a stranger's text. Default: on.",
    "blobs_max_mb": "Disk space for stored files (blobs), such as 20G, or in MiB. Default: half "
    "of the space that would be free without them, and at least 2048.",
    "files_max_age": "Remove this node's published files at this age, such as 30d. Default: never.",
    "files_max_mb": "Remove the oldest of this node's published files while they take more than "
    "this many MiB. Default: no file is removed to make room.",
    "results_max_age": "Delete the results on this node at this age, such as 30d, even if nobody "
    "has fetched them. Default: never.",
    "results_max_mb": "Delete the oldest results while those of all ended jobs, or of one standing "
    "job, take more than this many MiB. Default: no result is deleted to make room.",
    "metrics": "Serve Prometheus metrics at this HOST:PORT, such as 127.0.0.1:9469. Default: off.",
    "api": "Serve the control API at this loopback HOST:PORT to clients with a token from `meshd "
    "operator admit`. Default: off.",
    "accept_tokens": "Also accept the tokens of this trusted operator, given by name or id, which "
    "lets it manage this daemon. Can be repeated. Default: only the daemon's own operator.",
    "public_jobs": "Let any libp2p client that knows a job's full id read its status and results, "
    "and any blob whose CID it knows. Default: only the job's user may.",
    "log_json": "Write daemon.log as JSON lines instead of text. Default: text.",
    "record": "Record all of the daemon's events in this file, for `meshsim replay`.",
    "record_max_mb": "File size at which --record stops recording, in MiB. Default: 1024.",
}
"""The fields of `Config` that have a flag, each with its help text or with a shared option."""

JoinFlag = Annotated[
    str | None,
    Option(
        "--join",
        metavar="TOKEN",
        envvar=JOIN_VARIABLE,
        help="Join a mesh with a token from `meshd operator invite`. A dash reads the token "
        "from standard input, which hides it from other users of this machine.",
    ),
]
LeaveFlag = Annotated[
    bool,
    Option(
        "--leave-mesh",
        help="Let --join take this node out of its present mesh, whose nodes then refuse it.",
    ),
]
WaitFlag = Annotated[
    bool,
    Option(
        "--wait-for-clock",
        envvar=WAIT_VARIABLE,
        help="Wait up to 60 seconds for the system clock to be synchronised before starting.",
    ),
]
NewStoreFlag = Annotated[
    bool,
    Option(
        "--new-store",
        help="Start with an empty database if the old one is lost or damaged. The old file is "
        "renamed, and its letters and jobs are not loaded.",
    ),
]
RestoredFlag = Annotated[
    bool,
    Option(
        "--restored",
        help="Declare that the home was put back from an older copy, such as a disk snapshot, so "
        "that the node rejoins safely. It applies to this start only. `meshd restore` does this "
        "itself.",
    ),
]
DiscardFlag = Annotated[
    bool,
    Option(
        "--discard-damaged-rows",
        help="Delete the damaged rows of the database for good, so that `meshd backup --force` "
        "replaces earlier backups again. It applies to this start only.",
    ),
]
DetachFlag = Annotated[
    bool,
    Option(
        "--detach", "-d", help="Run in the background and log to daemon.log in the home folder."
    ),
]


def _with_settings(command: Callable[..., None]) -> Callable[..., None]:
    """Replace the `**settings` of a command with an option for each of `SETTINGS`.

    Each option takes its name and type from the field of `Config`, and is None unless given.
    """
    types = get_type_hints(Config)
    parameters = []
    for key, declared in SETTINGS.items():
        option = _option(key, types[key], declared) if isinstance(declared, str) else declared
        parameters.append(Parameter(key, Parameter.KEYWORD_ONLY, default=None, annotation=option))
    *others, _ = signature(command, eval_str=True).parameters.values()
    command.__signature__ = Signature([*parameters, *others])  # type: ignore[attr-defined]
    return command


def _option(key: str, hint: Any, help: str) -> Any:
    """Declare the option for a setting. `load_config` checks its value and supplies its default."""
    kind = next((each for each in (bool, int, float) if hint in (each, each | None)), str)
    if key.endswith(("_mb", "_bps")):  # A size or a rate may have a unit, as in 2G.
        kind = str
    name = key.replace("_", "-")
    flag = f"--{name}/--no-{name}" if kind is bool else f"--{name}"
    return Annotated[(list[str] if key in LISTS else kind) | None, Option(flag, help=help)]


@_with_settings
def up(
    *,
    join: JoinFlag = None,
    leave_mesh: LeaveFlag = False,
    wait_for_clock: WaitFlag = False,
    new_store: NewStoreFlag = False,
    restored: RestoredFlag = False,
    discard_damaged_rows: DiscardFlag = False,
    detach: DetachFlag = False,
    home: Home = None,
    json: Json = False,
    **settings: Any,
) -> None:
    """Start a daemon, which runs until Ctrl-C or `meshd down`."""
    flags = _flags(settings)
    check_is_home(home_folder(home))
    if new_store and (restored or discard_damaged_rows):
        other = "--restored" if restored else "--discard-damaged-rows"
        raise InputError("usage", f"--new-store discards the store that {other} keeps; give one")
    if leave_mesh and join is None:
        raise InputError("usage", "--leave-mesh needs --join, with a token of the other mesh")
    if moved := follow_move(home_folder(home)):
        print_status(f"the home has moved, so these settings now follow it: {', '.join(moved)}")
    if discard_damaged_rows:
        from meshd.cli.backup import discard_rows

        discard_rows(home_folder(home), flags)
    if restored:
        from meshd.cli.backup import declare_home_restored

        declare_home_restored(home_folder(home), flags)
    if join is None:
        return _start(home, flags, wait_for_clock, new_store, detach, json)
    given = {
        "--wait-for-clock": wait_for_clock,
        "--new-store": new_store,
        "--detach": detach,
        "--json": json,
    }
    _join(home, join, flags, [switch for switch in given if given[switch]], leave_mesh)


def _join(
    home: Path | None, token: str, flags: dict[str, Any], switches: list[str], may_leave: bool
) -> None:
    """Redeem a join token, and then start the daemon with the other options."""
    from meshd.cli.join import join_and_start  # imports trio

    folder = home_folder(home)
    _check_new_addresses(flags["listen"] or (), folder)
    join_and_start(folder, token, flags, switches, may_leave=may_leave)


def _start(
    home: Path | None,
    flags: dict[str, Any],
    wait_for_clock: bool,
    new_store: bool,
    detach: bool,
    json: bool,
) -> None:
    from meshd.host.adapters.store_reserve import make_room_to_start  # imports sqlite3

    folder = home_folder(home)
    config = load_config(folder, flags)
    _check_settings(folder, config, flags)
    make_room_to_start(folder)  # Do this before forking: a daemon cannot log to a full disk.
    if new_store:
        from meshd.cli.backup import warn_of_lost_revocations

        _renew_store(folder)
        warn_of_lost_revocations("the store is new")
    remembered = describe_remembered(folder, config, flags)

    def started(facts: Mapping[str, Any]) -> None:
        remember(folder, config, flags)
        record_path(folder)
        for line in remembered:
            print_status(line)
        _print_started(facts, json, home)

    if detach and (facts := fork_daemon(folder)) is not None:
        started(facts)
        return
    run_daemon = import_daemon()
    from meshd.daemon.restart import Restarter

    restarter = Restarter(flags)

    def started_here(facts: Mapping[str, Any]) -> None:
        restarter.unsaved = remember(folder, config, flags, warn=not detach)
        record_path(folder)
        for line in () if detach else remembered:
            print_status(line)
        _print_started(facts, json and not detach, home)

    run_daemon(folder, config, started_here, print_status, wait_for_clock, restarter)
    restarter.finish()


def _check_settings(home: Path, config: Config, flags: Mapping[str, Any]) -> None:
    """Refuse the settings that cannot work on this machine, and warn of doubtful ones."""
    if config.access and config.satellite:
        print_warning("--access adds nothing on a satellite: give it to the ground node")
    _check_new_addresses(flags["listen"] or (), home)
    check_shares(home, config.share, are_new=bool(flags["share"]))
    warn_of_sandbox(home, config)
    if config.trust or flags["certificate"]:
        from meshd.cli.lost_nodes import warn_of_lost_nodes  # imports cryptography

        warn_of_lost_nodes(home, config)


def _renew_store(home: Path) -> None:
    """Move the daemon's database aside and create an empty one, for `--new-store`."""
    from meshd.host.adapters.home_lock import HomeLock
    from meshd.host.adapters.store import Store
    from meshd.host.backup.salvage import finish_salvage

    with HomeLock(home), closing(Store(home / STORE)) as store:
        finish_salvage(home)
        kept = set_store_aside(home)
        store.open()
    print_warning("starting with an empty store" + (f"; the old one is {kept}" if kept else ""))


def _check_new_addresses(listen: Sequence[str], home: Path) -> None:
    """Reject a new `--listen` address that does not belong to this machine.

    An address that is already saved in config.toml is accepted, because the machine once had it.
    The daemon only warns about such an address.

    Raises:
        MeshError: "cannot-listen", with a list of the machine's addresses.
    """
    from meshd.host.adapters.interfaces import own_ip, read_interfaces

    for _, address in map(split_address, listen):
        known = address in read_settings(home).get("listen", ())
        if not known and own_ip(address) is None:
            own = ", ".join(["127.0.0.1", *read_interfaces()])
            message = f"{address} is not an address of this machine, which has {own}"
            advice = "use 0.0.0.0 to listen on all of them, or --announce for a mapped port"
            raise MeshError("cannot-listen", f"{message}; {advice}")


def import_daemon() -> Callable[..., None]:
    """Import trio and py-libp2p, and return the function that runs the daemon.

    These imports are slow, so they are deferred until the daemon's own process needs them.
    """
    from meshd.host.adapters.libp2p.slim_import import import_libp2p

    import_libp2p()
    from meshd.daemon.up import run_daemon

    return run_daemon


def _flags(parameters: dict[str, Any]) -> dict[str, Any]:
    """Return the command-line value of each configuration field, or None if it was not given."""
    flags = {key: parameters.get(key) for key in Config.__struct_fields__}
    flags["stations"] = split_places(parameters["stations"])
    return flags | {name: flags[name] or None for name in LISTS}


def _print_started(facts: Mapping[str, Any], json: bool, home: Path | None) -> None:
    """Print the id and addresses of a daemon that has started, and hints on how to use it."""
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
            print_status(f"show its state: meshd status --home {shlex.quote(facts['home'])}")
    if facts["open"]:
        print_warning(NO_OPERATOR_WARNING)


def down(home: Home = None, json: Json = False) -> None:
    """Drain the daemon and stop it.

    The daemon first hands its work over to other nodes, as with `meshd drain`. The command returns
    when the daemon's process has exited.

    Example: meshd down --home /tmp/alice
    """
    client = Client(home)
    facts = client.get("/v1/id")
    client.post("/v1/stop")
    await_exit(client, facts["name"], facts["pid"])
    text = f"{facts['name']} ({facts['id']}) has stopped"
    print_outcome({"id": facts["id"], "stopped": True}, text, json)
