"""Describes a daemon's sandbox for `meshd status` and `meshd doctor`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.adapters.terminal import print_warning

if TYPE_CHECKING:
    from meshd.host.config import Config, SandboxLevel

_LEVELS = {
    "strict": "programs reach only their own folder, the system and --share, without a network",
    "basic": "programs reach only their own folder, the system and --share, and the network",
    "off": "jobs can reach everything that this user can, including the node's key",
}
"""A description of each level."""

_UNCONFINED = {
    "off": "your own commands run with all of your rights, and those of other nodes and of tokens "
    "are refused without --sandbox off",
    "refused": "commands are refused without --sandbox off",
}
"""A description of what happens to commands on a machine that cannot confine them."""


def describe_sandbox(sandbox: Mapping[str, str]) -> str:
    """Return one line that says what is in force, given the `sandbox` of a daemon's status."""
    level = sandbox["level"]
    if not sandbox["obstacle"] or sandbox["commands"] not in _UNCONFINED:
        return f"{level}: {_LEVELS[level]}"
    in_force = f"{_UNCONFINED[sandbox['commands']]}; ONNX and WebAssembly are not confined"
    return f"--sandbox {level} cannot be enforced, as {sandbox['obstacle']}: {in_force}"


def judge_sandbox(
    sandbox: Mapping[str, str], *, allows_commands: bool
) -> tuple[Literal["ok", "warning", "failed"], str]:
    """Return the state of the doctor's check of a sandbox, and its advice."""
    if sandbox["level"] == "off":
        return "warning", "strict is recommended: restart with meshd up --sandbox strict"
    advice = "use Linux with user namespaces, or with Landlock and version 6.2 or later"
    if allows_commands and sandbox["commands"] == "refused":
        return "failed", f"{advice}; to run commands unconfined, restart with --sandbox off"
    return ("warning", advice) if sandbox["obstacle"] else ("ok", "")


def warn_of_sandbox(home: Path, config: Config) -> None:
    """Warn if a daemon that is about to start allows commands, but cannot confine them."""
    if config.allow_command:
        from meshd.host.workers.sandbox.policy import Sandbox  # most commands do not need ctypes

        is_local = LaboratoryFolder.of_home(home) is not None
        actual = Sandbox(config.sandbox, is_local=is_local).enforcement
        if actual.obstacle:
            print_warning(describe_sandbox({"level": config.sandbox, **asdict(actual)}))


def expected_sandbox(level: SandboxLevel) -> dict[str, str]:
    """Return the `sandbox` that a daemon would report if this process started it at `level`."""
    from meshd.host.workers.sandbox.policy import Sandbox  # most commands do not need ctypes

    sandbox = Sandbox(level)
    return {"level": level, **asdict(sandbox.enforcement), "image_obstacle": sandbox.image_obstacle}
