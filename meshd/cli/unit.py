"""The `meshd unit` command, which prints a systemd unit or launchd plist for a daemon."""

import getpass
import os
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from meshd.base.options import Option
from meshd.cli.output import Home
from meshd.cli.up import WAIT_VARIABLE
from meshd.daemon.api.socket_path import SOCKET, fits_a_socket
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.log_file import LOG
from meshd.host.adapters.terminal import print_bytes
from meshd.host.config import PREFIX, Config, load_config, sources_of, up_command
from meshd.host.workers.gpus.devices import (
    LIBRARIES_VARIABLE,
    MODULE_LOADER,
    VISIBLE_VARIABLE,
    driver_search_path,
    has_driver,
)
from meshd.host.workers.sandbox.shares import Share

SYSTEMD = """\
[Unit]
Description=meshd, one node of a mesh of satellites
After=network-online.target
Wants=network-online.target

[Service]
Type=notify{user}
Environment={environment}
ExecStartPre=+{make_home}{load_driver}
ExecStart={start}
Restart=on-failure
RestartSec=2
TimeoutStartSec=120
TimeoutStopSec=30
KillMode=mixed
OOMPolicy=continue
Delegate=yes
UMask=0077
NoNewPrivileges=yes
ProtectSystem=strict
ReadWritePaths={home}{shares}
{tmp}
LimitNOFILE=65536

[Install]
WantedBy={target}
"""
"""Template of the systemd unit file, to be filled in with `str.format`."""

LOAD_DRIVER = f"\nExecStartPre=-+{MODULE_LOADER} --unified-memory --create-nvidia-device-file=0"
"""The directive that creates CUDA's devices, which NoNewPrivileges keeps the daemon from doing."""

SHARED_TMP = "ReadWritePaths=/tmp\nUnsetEnvironment=XDG_RUNTIME_DIR"
"""Unit directives that replace `PrivateTmp=yes` when the daemon needs the real /tmp.

A private /tmp would hide the daemon's own files if they are there. It would also hide the control
socket, which is placed there if the path of the home folder is too long for a socket.
"""


@dataclass(frozen=True, slots=True)
class _Service:
    """The settings from which a systemd unit or launchd plist is generated."""

    home: Path
    user: str | None
    """The user that runs a system-wide unit, or None for a per-user unit.

    Without it, the daemon would run as root, and root would own its key and files.
    """
    environment: dict[str, str]


def unit(
    system: Annotated[
        bool,
        Option(
            "--system",
            help="Print a system-wide unit instead of a per-user one. The daemon still runs as "
            "your user.",
        ),
    ] = False,
    home: Home = None,
) -> None:
    """Print a systemd or launchd unit that runs the daemon.

    The output is a systemd unit on Linux and a launchd plist on macOS. The daemon will use the
    settings listed by `meshd config show`.

    Example: meshd unit > ~/.config/systemd/user/meshd.service
    """
    folder = home_folder(home)
    config = load_config(folder, {})
    with suppress(OSError):  # If this fails, as under /var/lib, the unit creates the folder.
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    variables = (source for source in sources_of(folder, {}).values() if source.startswith(PREFIX))
    environment = {name: os.environ[name] for name in variables}
    environment |= {WAIT_VARIABLE: "1", "NUMBA_CACHE_DIR": str(folder / "kernels")}
    if has_driver():
        environment |= _gpu_environment()
    service = _Service(folder, getpass.getuser() if system else None, environment)
    text = _launchd(service) if sys.platform == "darwin" else _systemd(service, config)
    print_bytes(text.encode())


def _gpu_environment() -> dict[str, str]:
    """Return the variables with which the daemon finds the same GPUs as one started here would."""
    environment = {name: os.environ[name] for name in (VISIBLE_VARIABLE,) if name in os.environ}
    if folders := driver_search_path():
        environment[LIBRARIES_VARIABLE] = os.pathsep.join(folders)
    return environment


def _systemd(service: _Service, config: Config) -> str:
    from meshd.host.adapters.control_groups import DELEGATED_VARIABLE  # imports psutil

    home = str(service.home)
    environment = service.environment | {DELEGATED_VARIABLE: "1"}
    files = (config.certificate, *config.trust, *config.catalog, *config.bookings)
    shares = list(map(Share.parse, config.share))
    paths = (home, sys.executable, __file__, *files, *(f"{each.path}/" for each in shares))
    in_tmp = any(path.startswith(("/tmp/", "/var/tmp/")) for path in paths)
    owner = ["-o", service.user] if service.user else []
    script = 'test -e "$0" || exec install -d -m 700 "$@" "$0"'
    return SYSTEMD.format(
        user=f"\nUser={service.user}" if service.user else "",
        environment=" ".join(_word(f"{k}={v}") for k, v in environment.items()),
        make_home=_command_line(["/bin/sh", "-c", script, home, *owner]),
        load_driver=LOAD_DRIVER if os.access(MODULE_LOADER, os.X_OK) else "",
        start=_command_line(up_command(service.home, {})),
        home=_word(home),
        # With the dash, the unit starts even if the path is missing.
        shares="".join(f" {_word(f'-{each.path}')}" for each in shares if each.is_writable),
        tmp=SHARED_TMP if in_tmp or not fits_a_socket(service.home / SOCKET) else "PrivateTmp=yes",
        target="multi-user.target" if service.user else "default.target",
    )


def _command_line(words: list[str]) -> str:
    return " ".join(_word(word.replace("$", "$$")) for word in words)


def _word(text: str) -> str:
    """Quote a word by the rules of systemd.syntax(7), which differ from those of the shell."""
    if re.fullmatch(r"[\w/.=:,@+-]+", text):
        return text
    escapes = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "%": "%%"}
    return '"' + "".join(escapes.get(letter, letter) for letter in text) + '"'


def _launchd(service: _Service) -> str:
    import plistlib

    job = {
        "Label": "meshd",
        "ProgramArguments": up_command(service.home, {}),
        "EnvironmentVariables": service.environment,
        "RunAtLoad": True,
        "KeepAlive": {"SuccessfulExit": False},  # Do not restart after `meshd down`.
        "ExitTimeOut": 30,
        "Umask": 0o077,
        "StandardErrorPath": str(service.home / LOG),
    }
    return plistlib.dumps(job | ({"UserName": service.user} if service.user else {})).decode()
