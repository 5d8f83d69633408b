"""The commands for the maintenance of a running daemon: `meshd drain`, `undrain` and `restart`."""

import time

from meshd.base.watchdog import Watchdog
from meshd.cli.detach import POLL_S, STALL_S, StartLog
from meshd.cli.output import Home, Json, print_outcome
from meshd.client.connection import Client
from meshd.host.adapters.log_file import LOG
from meshd.host.adapters.processes import is_running, processor_seconds
from meshd.host.adapters.terminal import print_json, print_status, print_warning, working
from protocols.errors import MeshError


def drain(home: Home = None, json: Json = False) -> None:
    """Move this node's work to other nodes and accept no more.

    Shards that finish within ten seconds complete here, and the others are reassigned. Services and
    served models move to other nodes, and stored packets are passed to neighbours. The daemon keeps
    running, but relays no packets until `meshd undrain` or a restart.

    Example: meshd drain
    """
    with working("draining"):
        rest = Client(home).post("/v1/drain")
    if json:
        print_json(rest)
        return
    print_status(f"drained: {rest['shards']} shards and {rest['packets']} packets remain here")
    if outputs := rest.get("outputs"):
        print_warning(
            f"outputs of finished shards still held here: {outputs}; a later stage or a sink has "
            "yet to use them, and their shards run again if this node stops or goes out of reach"
        )
    if replicas := rest.get("replicas"):
        print_warning(
            f"model replicas still loaded here: {replicas}; each serves until another node has "
            "loaded it (see: meshd model ls)"
        )


def undrain(home: Home = None, json: Json = False) -> None:
    """Let a drained node accept work again.

    Work that has moved to other nodes stays there.

    Example: meshd undrain
    """
    answer = Client(home).post("/v1/undrain")
    text = "undrained: this node accepts work again"
    print_outcome(answer, text if answer["was_drained"] else "this node was not drained", json)


def restart(home: Home = None, json: Json = False) -> None:
    """Drain the daemon and start it again.

    The daemon loads the installed release and the settings in config.toml. It keeps its id, its
    process id and its mission clock. If the settings are invalid, it keeps running unchanged. The
    command returns when the daemon is ready.

    Example: meshd config set slots 4 && meshd restart
    """
    client = Client(home)
    before = client.get("/v1/id")
    path = client.home / LOG
    log = StartLog(path) if not client.remote and path.exists() else None
    for warning in client.post("/v1/restart")["warnings"]:
        print_warning(warning)
    with working(f"restarting {before['name']}"):
        _await_restart(client, before["pid"], log)
    facts = client.get("/v1/id")
    text = f"{facts['name']} ({facts['id']}) has restarted, version {facts['version']}"
    print_outcome(facts, text, json)


def _await_restart(client: Client, pid: int, log: StartLog | None) -> None:
    """Wait until a daemon that is restarting answers requests and is no longer stopping.

    Raises:
        MeshError: The daemon's own error if it exits, or "time-out" if it makes no progress.
    """
    watchdog = Watchdog(STALL_S, time.monotonic())
    while True:
        has_exited = not client.remote and not is_running(pid)
        if log is not None:
            log.relay()
        if has_exited:
            message = "the daemon stopped, but did not start again; run meshd up to see why"
            raise (log and log.last_error()) or MeshError("not-started", message)
        if _is_ready(client):
            return
        if watchdog.has_stalled(client.remote or processor_seconds(pid), time.monotonic()):
            message = f"the daemon made no progress with its restart for {STALL_S:g} s; see its log"
            raise MeshError("time-out", message)
        time.sleep(POLL_S)


def _is_ready(client: Client) -> bool:
    try:
        return not client.get("/v1/status")["stopping"]
    except MeshError:
        return False
