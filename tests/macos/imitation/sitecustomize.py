"""macOS as far as Linux can play it: what it lacks is gone, what it refuses is refused.

Put this folder on PYTHONPATH. Python itself, trio and psutil go on knowing that this is Linux;
modules of meshd and sim read sys.platform as "darwin".
"""

import builtins
import ctypes
import os
import resource
import socket
import subprocess
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path

HERE = str(Path(__file__).parent)
INFINITY = 2**63 - 1  # RLIM_INFINITY there; -1 on Linux
SOFT_FILES = 256  # what launchd and so every shell starts with
MAP_BYTES = 384 << 30  # what arm64 reserves in every process's map
SUN_PATH = 104

for _name in (
    *("fdatasync", "sched_getaffinity", "sched_setaffinity", "pipe2", "posix_fallocate"),
    *("posix_fadvise", "memfd_create", "eventfd", "pidfd_open", "splice", "copy_file_range"),
    *("getrandom", "setns", "unshare", "getxattr", "setxattr", "O_DIRECT", "O_TMPFILE", "O_PATH"),
):
    if hasattr(os, _name):
        delattr(os, _name)
os.process_cpu_count = os.cpu_count


# --- limits: getrlimit(2), XNU's dosetrlimit and vm_map_set_data_limit ----------------------------
_get, _set = resource.getrlimit, resource.setrlimit
_REFUSED = "current limit exceeds maximum limit"


def _getrlimit(which):
    soft, hard = (INFINITY if each == -1 else each for each in _get(which))
    return soft, INFINITY if which == resource.RLIMIT_NOFILE else hard


def _setrlimit(which, limits):
    soft, hard = limits
    if soft > hard or (which == resource.RLIMIT_NOFILE and soft == INFINITY):
        raise ValueError(_REFUSED)
    if which == resource.RLIMIT_DATA and soft < MAP_BYTES:
        raise ValueError(_REFUSED)
    most = _get(which)[1]
    hard = most if hard == INFINITY or which == resource.RLIMIT_NOFILE else hard
    _set(which, (-1 if soft == INFINITY else soft, hard))


if "MACOS_PLAYED" not in os.environ:
    os.environ["MACOS_PLAYED"] = "1"
    _set(resource.RLIMIT_NOFILE, (SOFT_FILES, _get(resource.RLIMIT_NOFILE)[1]))
resource.getrlimit, resource.setrlimit = _getrlimit, _setrlimit
resource.RLIM_INFINITY = INFINITY
if hasattr(resource, "prlimit"):
    del resource.prlimit


# --- processes: no subreaper; killpg(2) of a group of zombies is EPERM ----------------------------
_killpg = os.killpg


def _killed(group, number):
    """The worker's group is its own: where its leader is a zombie there is none else in it."""
    try:
        state = Path(f"/proc/{group}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        state = ""
    if state == "Z":
        raise PermissionError(1, "Operation not permitted")
    _killpg(group, number)


os.killpg = _killed
ctypes.CDLL.prctl = staticmethod(lambda *_: -1)


# --- sockets --------------------------------------------------------------------------------------
def _short(method):
    def checked(self, address):
        if self.family == socket.AF_UNIX and len(os.fsencode(address)) >= SUN_PATH:
            raise OSError("AF_UNIX path too long")
        return method(self, address)

    return checked


for _name in ("bind", "connect"):
    setattr(socket.socket, _name, _short(getattr(socket.socket, _name)))


# --- sys.platform, for the product alone ----------------------------------------------------------
class _Darwin:
    platform = "darwin"

    def __getattr__(self, name):
        return getattr(sys, name)

    def __setattr__(self, name, value):
        setattr(sys, name, value)


_exec = SourceFileLoader.exec_module


def _import(name, *args, **kwargs):
    return _Darwin() if name == "sys" else builtins.__import__(name, *args, **kwargs)


def _exec_module(self, module):
    """Replace `sys` before a module runs, because its constants may depend on the platform."""
    if module.__name__.partition(".")[0] in ("meshd", "sim"):
        module.__builtins__ = vars(builtins) | {"__import__": _import}
    _exec(self, module)


SourceFileLoader.exec_module = _exec_module

# --- workers get an environment of their own: they are to be on macOS as well ---------------------
_popen = subprocess.Popen.__init__


def _start(self, *args, **kwargs):
    env = kwargs.get("env")
    if env and HERE not in env.get("PYTHONPATH", HERE):
        kwargs["env"] = env | {"PYTHONPATH": f"{HERE}:{env['PYTHONPATH']}", "MACOS_PLAYED": "1"}
    _popen(self, *args, **kwargs)


subprocess.Popen.__init__ = _start
