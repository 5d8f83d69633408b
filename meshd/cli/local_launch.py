"""Runs `meshd up` for many homes, as a fork server does: it imports the daemon once, and forks.

The imports take most of a daemon's start, and the forked daemons share their memory.
"""

import gc
import os
import signal
import sys
import traceback
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

from meshd.base.watchdog import REPORT_S
from meshd.cli import main
from meshd.cli.detach import StartLog, await_start, fork_to_log
from meshd.cli.output import FAILED, format_count
from meshd.cli.up import import_daemon
from meshd.client.connection import Client
from meshd.host.adapters.store_reserve import make_room_to_start
from meshd.host.adapters.terminal import print_warning, working
from meshd.host.config import JOIN_VARIABLE, PREFIX, Config, up_command
from meshd.host.workers.accelerators import detect_accelerators
from protocols.errors import MeshError

INHERITED = (
    "slots",
    "memory",
    "compute_speed",
    "sandbox",
    "share",
    "label",
    "accelerator",
    "gpus",
    "blobs_max_mb",
    "transfer_memory_mb",
    "throughput_bps",
    "log_json",
)
"""Settings that the local daemons take from `MESHD_*` variables.

The others could make the daemons share a port or a name, or expose them to other machines.
"""


def launch(flags: Mapping[Path, Mapping[str, Any]]) -> None:
    """Start a daemon in each home with its flags, and wait until all answer requests.

    After a failure or Ctrl-C, the daemons that were still awaited are killed.
    """
    _drop_variables()
    task = f"starting {format_count(len(flags), 'daemon')}"
    with working(task):  # Its thread must have ended before the first fork.
        _preload()
    starting: dict[Path, tuple[int, StartLog]] = {}
    try:
        for home in flags:
            make_room_to_start(home)  # A daemon cannot log that its disk is full.
            child, log = fork_to_log(home, show=lambda line: None)
            if child == 0:
                _run_up(home, flags[home])
            starting[home] = child, log
        with working(task) as advance:
            for done, home in enumerate(flags, 1):
                try:
                    await_start(Client(home, REPORT_S), *starting[home])
                except MeshError as error:
                    message = f"{flags[home]['name']} did not start: {error.message}"
                    raise MeshError(error.code, message) from None
                del starting[home]
                advance(done / len(flags))
    finally:
        for child, _ in starting.values():
            with suppress(ChildProcessError):  # `await_start` has already reaped it.
                if not os.waitpid(child, os.WNOHANG)[0]:
                    os.kill(child, signal.SIGKILL)
                    os.waitpid(child, 0)


def _drop_variables() -> None:
    """Remove the settings that the daemons must not inherit from the environment, and warn."""
    settings = {PREFIX + key.upper() for key in Config.__struct_fields__ if key not in INHERITED}
    for name in sorted({*settings, JOIN_VARIABLE} & os.environ.keys()):
        print_warning(f"{name} does not apply to the daemons of a local mesh")
        del os.environ[name]


def _preload() -> None:
    """Do the part of a daemon's start that is the same for all. It must leave no file open."""
    gc.disable()  # Imported objects live until the exit, so scanning them would be in vain.
    import_daemon()
    import_module("tomlkit")  # Each daemon saves its flags.
    detect_accelerators()
    gc.freeze()
    gc.enable()


def _run_up(home: Path, flags: Mapping[str, Any]) -> NoReturn:
    """Run `meshd up` in a forked child, which must never return into its parent's clean-up."""
    code = FAILED
    try:
        command = up_command(home, flags)
        sys.argv = ["meshd", *command[command.index("up") :]]
        main()
    except SystemExit as end:
        code = int(end.code or 0)
    except Exception:  # noqa: BLE001 - The interpreter will not get to print this crash.
        traceback.print_exc()
    finally:
        os._exit(code)
