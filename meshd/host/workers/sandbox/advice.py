"""Tells a program that has failed in the sandbox which option would have helped.

A program's errors arrive as text, so the advice is a guess. It decides nothing.
"""

import os
import re

from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.mounts import is_within

_NO_NETWORK = re.compile(
    r"network is unreachable|name resolution|name or service not known|(could not|unable to) "
    r"resolve|connection refused|(could ?n.t|could not|failed to) connect|bad address|ENETUNREACH"
    r"|EAI_AGAIN|ECONNREFUSED|UnknownHost|assign requested address|address not available"
    r"|EADDRNOTAVAIL",
    re.IGNORECASE,
)
"""Pattern of the errors that programs print if they lack the node's network, or its address."""

_DENIED = re.compile("permission denied|read-only file system|not permitted", re.IGNORECASE)
"""Pattern of the errors with which the sandbox refuses a file or a socket."""

_MISSING = re.compile(
    r"no such (file|program)|not found|not exist|nonexistent|ENOENT|(unable to|can.?t|cannot) open",
    re.IGNORECASE,
)
"""Pattern of the errors that programs print for a file that the sandbox does not show."""

_ABSOLUTE_PATH = re.compile(r"""(?<![^\s'"`\u2018=(])/[^\s'"`\u2019:,;)]+""")
"""Pattern of an absolute path in a message."""

_NO_GPU = re.compile(
    r"no (cuda|nvidia|gpu)[\w -]{0,20}(device|driver|gpu)|\bno gpus?\b|cuda_?error_?no_?device"
    r"|(cuda|gpus?) (is |are )?(not |un)available|libcuda\.so|libnvidia-ml\.so|/dev/nvidia"
    r"|nvidia-smi|driver version is insufficient|cuda\.is_available|initialize NVML|cuInit",
    re.IGNORECASE,
)
"""Pattern of the errors that CUDA, its libraries and `nvidia-smi` give if they find no GPU."""

_GPU = " (it was given no GPU; ask for one with --gpus 1, or with gpus = 1 in [limits])"
"""The advice for a program that lacks a GPU."""

_FILES = "give it a folder or a device of the node with `meshd up --share PATH` or PATH:rw"
"""The advice for a program that lacks a file."""

_NETWORK = "give it the node's network with `meshd up --sandbox basic`"
"""The advice for a program that lacks the network."""

_SERVER_NETWORK = "send all that it needs with it, as a server may only listen on its port"
"""The advice for a served server that lacks the network."""


def sandbox_advice(errors: str, confinement: Confinement | None, *, has_gpu: bool = False) -> str:
    """Return the text to append to a program's `errors`, or "" if the sandbox is not suspected."""
    if not has_gpu and _NO_GPU.search(errors):
        return _GPU
    if confinement is None or confinement.level == "off":
        return ""
    is_denied = bool(_DENIED.search(errors))
    remedies = []
    if is_denied or _lacks_path(errors, confinement):
        remedies.append(_FILES)
    is_offline = _NO_NETWORK.search(errors) or (is_denied and confinement.sockets == "none")
    if confinement.is_server:
        remedies += [_SERVER_NETWORK] if is_offline or is_denied else []
    elif is_offline and confinement.level == "strict":
        remedies.append(_NETWORK)
    level = f"the node runs commands with --sandbox {confinement.level}"
    return f" ({level}; {', or '.join(remedies)})" if remedies else ""


def _lacks_path(errors: str, confinement: Confinement) -> bool:
    """Return whether a program has missed a path that lies outside all that it can see."""
    own = (confinement.folder, confinement.lasting_folder)
    seen = [os.fsdecode(path) for path in (*own, *confinement.read_only, *confinement.writable)]
    seen += [os.fsdecode(link) for link, _ in confinement.links]
    lines = filter(_MISSING.search, errors.splitlines())
    paths = (path for line in lines for path in _ABSOLUTE_PATH.findall(line))
    return any(not any(is_within(path, each) for each in seen if each) for path in paths)
