"""Describes a daemon's sandbox for `meshd status` and `meshd doctor`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from meshd.host.config import SandboxLevel

_COMMANDS = {
    "basic": "commands cannot reach the daemon's home or other jobs",
    "strict": "commands reach only their own folder, without a network",
    "off": "commands are not confined",
    "refused": "commands are refused",
}
"""A description of each level at which commands can run."""

_RUNTIMES = {
    "strict": "ONNX and WebAssembly are confined",
    "basic": "ONNX and WebAssembly are confined only as under basic",
    "off": "ONNX and WebAssembly are not confined",
}
"""A description of each level at which models and modules can run."""


def describe_sandbox(sandbox: Mapping[str, str]) -> str:
    """Return one line that says what is in force, given the `sandbox` of a daemon's status."""
    if sandbox["level"] == "off":
        return "off: jobs can reach everything that this user can, including the node's key"
    in_force = f"{_COMMANDS[sandbox['commands']]}; {_RUNTIMES[sandbox['runtimes']]}"
    if not sandbox["obstacle"]:
        return f"{sandbox['level']}: {in_force}"
    return f"{sandbox['level']} cannot be enforced in full, as {sandbox['obstacle']}: {in_force}"


def judge_sandbox(
    sandbox: Mapping[str, str], *, allows_commands: bool
) -> tuple[Literal["ok", "warning", "failed"], str]:
    """Return the state of the doctor's check of a sandbox, and its advice."""
    if sandbox["level"] == "off":
        return "warning", "basic is recommended: restart with meshd up --sandbox basic"
    if allows_commands and sandbox["commands"] == "refused":
        return "failed", "to run commands with less protection, restart with --sandbox basic"
    if allows_commands and sandbox["commands"] == "off":
        return "warning", "allow user namespaces, try --sandbox strict, or use --no-allow-command"
    if sandbox["runtimes"] != "strict":
        return "warning", "run the daemon as a user of its own, or on Linux 6.2 or later"
    return "ok", ""


def expected_sandbox(level: SandboxLevel) -> dict[str, str]:
    """Return the `sandbox` that a daemon would report if this process started it at `level`."""
    from meshd.host.workers.sandbox.policy import Sandbox  # most commands do not need ctypes

    sandbox = Sandbox(level)
    return {"level": level, **asdict(sandbox.enforcement), "image_obstacle": sandbox.image_obstacle}
