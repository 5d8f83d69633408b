"""Describes a test's failure for the page of its run, and names the command that draws it."""

import linecache
import os
import re
import shlex
import shutil
import sys
from pathlib import Path
from traceback import format_exception_only, walk_tb

import pytest

from meshd.base.child_python import python_command
from meshd.base.escaping import for_terminal

MESSAGE_MAX = 4_000
"""Maximum number of characters of a failure's message that a run's folder keeps."""

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
"""Matches the ANSI colour codes with which pytest highlights the explanation of an assertion."""


def first_error(error: BaseException) -> BaseException:
    """Return the first exception inside nested exception groups, or else the error itself."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def failure_message(
    item: pytest.Item, call: pytest.CallInfo[None], report: pytest.TestReport
) -> str:
    """Return the line of the test's file at which it has failed, followed by the exception."""
    if call.excinfo is None:  # A test that is expected to fail has passed.
        text = report.longreprtext
    else:
        error = first_error(call.excinfo.value)
        frames = (*walk_tb(call.excinfo.tb), *walk_tb(error.__traceback__))
        path = str(item.path)
        numbers = [number for frame, number in frames if frame.f_code.co_filename == path]
        lines = [
            f"{item.path.name}:{number}: {linecache.getline(path, number).strip()}\n"
            for number in numbers[-1:]
        ]
        text = "".join((*lines, *format_exception_only(error)))
    text = for_terminal(_COLOUR.sub("", text).rstrip(), lines=True)
    return text if len(text) <= MESSAGE_MAX else f"{text[:MESSAGE_MAX]} [...]"


def rerun_command(item: pytest.Item, driver: str, seed: int) -> str:
    """Return the shell command that runs a test again, in the folder where pytest was started."""
    file = os.path.relpath(item.path, item.config.invocation_params.dir)
    words = ["pytest", f"{file}::{item.nodeid.partition('::')[2]}", "--mesh-seed", str(seed)]
    if item.config.option.mesh_seeds:
        words += ["--mesh-seeds", "1"]  # The test's id then has the seed, as it has now.
    if driver != "heap":
        words += ["--mesh-driver", driver]
    return shlex.join(words)


def plot_command(folder: Path) -> str:
    """Return the shell command that draws a saved run, even if its environment is not active."""
    script = Path(sys.executable).with_name("meshsim")
    if shutil.which("meshsim") == str(script):
        program = ["meshsim"]
    else:
        program = [str(script)] if script.is_file() else python_command("-m", "sim.cli")
    return shlex.join([*program, "plot", str(folder)])
