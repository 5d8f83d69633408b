"""Follows the commands of a page in order, in one shell, as its reader would.

The reader's home is empty. Two things are replaced, so that a mesh of the person who runs the tests
is left alone: the folder /tmp/mesh, and fixed ports. `pytest -s` shows what the commands print.

If a page shows the output of a deterministic `meshsim` command, the command must print that output,
apart from wall times and rates. A line `...` stands for any number of omitted lines. A run of
`pytest` must pass and fail as many tests as the page shows.
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

import psutil

from meshd.host.adapters.terminal import NO_PROGRESS_VARIABLE
from tests import patience
from tests.docs.blocks import Block, Step
from tests.free_ports import free_port

ERROR = re.compile(r"^meshd: (warning:)?.* (\[[a-z-]+\])$", re.MULTILINE)
QUOTED_TRACEBACK = re.compile(r"^  \| Traceback ", re.MULTILINE)
"""The start of a program's traceback, which `meshd resident show` quotes after a rollback."""
EXACT = re.compile(
    r"cat |python (?!-m meshd.examples.diloco|/tmp/mesh/primes.py)"
    r"|meshd (route|links|region show) .*--(at|from) 20"
)
"""Commands that print the same each time. The two exceptions print timings and satellites."""
SIMULATED = re.compile(r"meshsim (?!emulate |replay |.*--driver[ =](all|real|emulator))")
"""Deterministic commands of the simulator. The exceptions involve real processes."""
WALL_CLOCK = re.compile(
    r"""
    (^(?:simulated|seeds)\ .*?\ in\ )[^;\n]+  # the wall time of a run or a swarm
    | (^events\ .*\()[\d,]+(?=\ a\ second\))  # the rate of a run
    | (^\d+\ of\ \d+:\ .*,\ after\ ).+  # the progress of a sweep
    | [\d.]+\ s\ [\d.]+\ ms(?=\ [\d,]+\ of\ [\d,]+$)  # the columns PLAN and ROUTE of `grade`
    """,
    re.MULTILINE | re.VERBOSE,
)
"""The figures that depend on the machine's speed. A group holds the text before such a figure."""
TEST_COUNTS = re.compile(r"^(\d+ (?:failed|passed).*) in [\d.]+s", re.MULTILINE)
"""The last line of `pytest -q`. The group holds the number of tests with each outcome."""
KEEPS_RUNNING = "Ctrl-C ends it"
"""What a command prints when it is ready for the commands of another terminal."""
INHERITED = ("PYTHONPATH", "NUMBA_CACHE_DIR")
"""The only variables of the tests that the reader gets. They select the source and the cache."""
COMMANDS = Path(sys.executable).parent
"""The folder of the commands that are installed with the tests."""


def faults_of(blocks: list[Block], folder: Path, commands: Path = COMMANDS) -> list[str]:
    """Follow the blocks in a folder, and return each difference from what they show."""
    script, steps = [], []
    for block in blocks:
        if block.file:
            script.append(f"printf %s {shlex.quote(block.text)} >{block.file}")
        if block.text.startswith("^C"):
            script.append('kill -INT $other; wait $other; echo $? >"$other_code"')
        for step in () if block.not_run else block.steps:
            out = folder / str(len(steps))
            script.append(shell_line(step, out))
            steps.append((step, out))
    text = re.sub(r"/tmp/mesh\b", str(folder / "mesh"), "\n".join(script))
    text = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: port_instead_of(port[0]), text)
    try:
        run_shell(text, folder, commands)
    finally:
        faults = [f"{command} still runs" for command in end_processes(folder / "home")]
    for step, out in steps:
        printed = out.with_suffix(".out").read_text(encoding="utf-8")
        if SIMULATED.match(step.typed):
            printed = printed.replace(str(folder / "mesh"), "/tmp/mesh")
        sys.stdout.write(f"$ {step.typed}\n{printed}")
        if fault := fault_of(step, int(out.with_suffix(".code").read_text()), printed):
            faults.append(f"{step.typed}: {fault}: {printed}")
    return faults


def shell_line(step: Step, out: Path) -> str:
    """Return the shell code that runs a step, and saves its output and exit code beside `out`."""
    if KEEPS_RUNNING not in step.shown:
        return f"{{ {step.typed}\n}} >{out}.out 2>&1; echo $? >{out}.code"
    return (
        f"{step.typed} >{out}.out 2>&1 & other=$!; other_code={out}.code\n"
        f"while kill -0 $other && ! grep -qs '{KEEPS_RUNNING}' {out}.out; do sleep 0.2; done"
    )


def fault_of(step: Step, code: int, printed: str) -> str | None:
    if counts := TEST_COUNTS.findall(step.shown):
        return None if TEST_COUNTS.findall(printed) == counts else "other outcomes of tests"
    if step.typed.startswith("until "):  # the tries before the last one are meant to fail
        printed = re.sub(r"\A(?:meshd: (?!warning:).*\n)+", "", printed)
    errors = ERROR.findall(step.shown)
    if ERROR.findall(printed) != errors or "Traceback" in QUOTED_TRACEBACK.sub("", printed):
        return "unexpected error, or none"
    if step.typed.startswith("meshd diff"):
        return None if code == ("would be" in step.shown) else f"exit code {code}"
    if bool(code) != any(not is_warning for is_warning, _ in errors):
        return f"exit code {code}"
    if step.shown and not printed:
        return "no output"
    if step.shown and SIMULATED.match(step.typed):
        return None if is_excerpt(step.shown, printed) else "other output"
    return "other output" if EXACT.match(step.typed) and printed != step.shown else None


def is_excerpt(shown: str, printed: str) -> bool:
    """Return whether a page shows what a simulation printed, with `...` for omitted lines."""
    lines = masked(shown).splitlines(keepends=True)
    pattern = "".join(r"(?:.*\n)*" if line == "...\n" else re.escape(line) for line in lines)
    return re.fullmatch(pattern, masked(printed)) is not None


def masked(output: str) -> str:
    """Remove wall times and rates from an output, and the padding that depends on their width."""
    unpadded = "".join(" ".join(line.split()) + "\n" for line in output.splitlines())
    return WALL_CLOCK.sub(r"\1\2\3", unpadded)


def run_shell(script: str, folder: Path, commands: Path) -> None:
    """Run a script in an empty folder, with `commands` first in its `PATH`."""
    home = folder / "home"
    work = folder / "work"
    home.mkdir()
    work.mkdir()
    environment = {
        "HOME": str(home),
        "PATH": f"{commands}:{os.environ['PATH']}",
        NO_PROGRESS_VARIABLE: "1",  # on a busy machine, lines of progress would change the output
    }
    environment |= {name: os.environ[name] for name in INHERITED if name in os.environ}
    shell = subprocess.Popen(
        ["bash", "-c", script], cwd=work, env=environment, stdin=subprocess.DEVNULL
    )
    patience.communicate(shell, 180)


def end_processes(home: Path) -> list[str]:
    """Kill the processes that the reader with this home has left, and return their commands."""

    def readers() -> list[psutil.Process]:
        everyone = psutil.process_iter(["environ", "cmdline"])
        return [each for each in everyone if (each.info["environ"] or {}).get("HOME") == str(home)]

    with suppress(AssertionError):  # a daemon lets go of its home a moment before it ends
        patience.until(lambda: not readers(), 1)
    left = readers()
    for process in left:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    return [shlex.join(process.info["cmdline"]) for process in left]


@cache
def port_instead_of(written: str) -> str:
    """Return a free port, which is the same each time that the manual names `written`."""
    return str(free_port())
