"""Every documented command works as it is written: each page in order, in one shell.

The reader's home is empty. Two things are replaced, so that a mesh of the person who runs the tests
is left alone: the folder /tmp/mesh, and fixed ports. `pytest -s` shows what the commands print.

If a page shows the output of a deterministic `meshsim` command, the command must print that output,
apart from wall times and rates. A line `...` stands for any number of omitted lines. A run of
`pytest` must pass and fail as many tests as the page shows.
"""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

import psutil
import pytest

from meshd.host.adapters.compiler import compile_kernels, compile_lattice_kernels
from meshd.host.adapters.terminal import NO_PROGRESS_VARIABLE
from sim.emulator.support import missing_support
from tests import patience
from tests.docs.blocks import BLOCKS, Block, Step, blocks_in

PAGES = sorted({block.page for block in BLOCKS if block.steps and not block.not_run})
IN_CI = (
    "README.md",
    "docs/design/million.md",
    "docs/guide/conjunctions.md",
    "docs/reference/bookings.md",
    "docs/reference/constellations.md",
    "docs/reference/histories.md",
    "docs/research/spacecraft.md",
    "docs/simulation/million.md",
)
"""The pages that CI follows: the README, and those that take a few seconds."""
ALONE = ("docs/quickstart.md", "docs/simulation/drivers.md", "docs/simulation/emulator.md")
"""The pages whose real daemons fall behind unless they run alone."""
HASH = re.compile(r"^(fates|trace) +[0-9a-f]{32}$", re.MULTILINE)
"""The line of a run's summary that has its hash."""
ERROR = re.compile(r"^meshd: (warning:)?.* (\[[a-z-]+\])$", re.MULTILINE)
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


def tiered(page: str):
    """Return a page as a parameter, with the marks of its tier."""
    marks = [] if page in IN_CI else [pytest.mark.extended]
    return pytest.param(page, marks=[*marks, pytest.mark.alone] if page in ALONE else marks)


@pytest.mark.long
@pytest.mark.parametrize("page", [tiered(page) for page in PAGES])
def test_a_reader_can_follow_the_page(page: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    blocks = [block for block in BLOCKS if block.page == page]
    emulates = any("meshsim emulate" in each.text and not each.not_run for each in blocks)
    if emulates and (reason := missing_support()):
        pytest.skip(reason)
    # With an incomplete cache, a command would print a notice and leave a compiler running.
    compile_kernels(print)
    compile_lattice_kernels(print)
    assert faults_of(blocks, tmp_path_factory.mktemp("r")) == []


@pytest.mark.long
@pytest.mark.parametrize("name", ["scenarios.md", "faults.md"])
def test_a_run_prints_the_hash_that_the_page_shows(name: str, tmp_path: Path) -> None:
    """These pages are too slow for CI, so it runs just these examples, without their reports."""
    blocks = [block for block in BLOCKS if block.page == f"docs/simulation/{name}"]
    runs = [without_report(block) for block in blocks if HASH.search(block.text)]
    assert runs
    compile_kernels(print)
    assert faults_of([*(block for block in blocks if block.file), *runs], tmp_path) == []


def without_report(block: Block) -> Block:
    """Return a block of `meshsim run` as it would be with `--no-out`."""
    text = block.text.replace("$ meshsim run ", "$ meshsim run --no-out ")
    return block._replace(text=re.sub(r"(?m)^report: .*\n", "", text))


@pytest.mark.long
@pytest.mark.parametrize(
    ("console", "fault"),
    [
        ("$ false", "exit code 1"),
        ("$ meshd status | head -1", "unexpected error"),
        ("$ true\nmeshd: no such thing [not-found]", "unexpected error"),
        ("$ true\nan answer", "no output"),
        ("$ cat /tmp/mesh/x\ntwo", "other output"),
        pytest.param("$ sleep 60 &", "still runs", marks=pytest.mark.long),
    ],
)
def test_a_wrong_page_is_noticed(console: str, fault: str, tmp_path: Path) -> None:
    page = f"<!-- file: /tmp/mesh/x -->\n```text\none\n```\n```console\n{console}\n```\n"
    (noticed,) = faults_of(blocks_in("", f"```sh\nmkdir /tmp/mesh\n```\n{page}"), tmp_path)
    assert fault in noticed


SUMMARY = """\
simulated  60 s in 0.3 s
events     56 (207 a second)
packets    1 sent
fates      0779ee64
"""


@pytest.mark.parametrize(
    ("printed", "shown", "fault"),
    [
        ("0779ee64", "0779ee65", "other output"),
        ("56", "57", "other output"),
        ("60 s", "61 s", "other output"),
        ("packets    1 sent\n", "", "other output"),
        ("fates      0779ee64\n", "", "other output"),
        ("packets    1 sent\nfates      0779ee64", "...\nfates      0779ee65", "other output"),
        ("packets    1 sent", "...", None),
        ("0.3 s", "12.5 s", None),
        ("207", "1,207", None),
    ],
)
def test_only_wall_times_and_marked_omissions_may_differ_in_a_simulation(
    printed: str, shown: str, fault: str | None
) -> None:
    step = Step("meshsim run partition.py", SUMMARY.replace(printed, shown))
    assert fault_of(step, 0, SUMMARY) == fault


def test_a_page_may_show_failing_tests_if_as_many_fail() -> None:
    step = Step("pytest -q", "...\n1 failed, 2 passed in 3.43s\n")
    assert fault_of(step, 1, "..F\n1 failed, 2 passed in 61.20s (0:01:01)\n") is None
    assert fault_of(step, 0, "...\n3 passed in 3.43s\n") == "other outcomes of tests"


def test_a_command_in_another_terminal_runs_until_ctrl_c(tmp_path: Path) -> None:
    server = (
        "import os, signal; signal.signal(signal.SIGINT, lambda *_: os._exit(3)); "
        f"open('ready', 'w'); print('{KEEPS_RUNNING}', flush=True); signal.pause()"
    )
    first = f'```console\n$ python3 -c "{server}"\n{KEEPS_RUNNING}\n$ rm ready\n```\n'
    (noticed,) = faults_of(blocks_in("", f"{first}```console\n^C\n$ true\n```\n"), tmp_path)
    assert ": exit code 3: " in noticed


def faults_of(blocks: list[Block], folder: Path) -> list[str]:
    """Follow the blocks in a folder; what went otherwise than they say."""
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
    try:
        run_shell(re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: free_port(port[0]), text), folder)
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
    errors = ERROR.findall(step.shown)
    if ERROR.findall(printed) != errors or "Traceback" in printed:
        return "unexpected error, or none"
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


def run_shell(script: str, folder: Path) -> None:
    """Run a script in an empty folder, with the tests' commands, source and kernel cache."""
    home = folder / "home"
    work = folder / "work"
    home.mkdir()
    work.mkdir()
    environment = {
        "HOME": str(home),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        NO_PROGRESS_VARIABLE: "1",  # on a busy machine, lines of progress would change the output
    }
    environment |= {name: os.environ[name] for name in INHERITED if name in os.environ}
    shell = subprocess.Popen(
        ["bash", "-c", script], cwd=work, env=environment, stdin=subprocess.DEVNULL
    )
    patience.communicate(shell, 180)


def end_processes(home: Path) -> list[str]:
    """Kill those that the reader with this home has left; their command lines."""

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
def free_port(instead_of: str) -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return str(server.getsockname()[1])
