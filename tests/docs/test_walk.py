"""Every documented command works as it is written. `page_reader.py` says what is compared."""

import re
from pathlib import Path

import pytest

from meshd.host.adapters.compiler import compile_kernels, compile_lattice_kernels
from sim.emulator.support import missing_support
from tests.docs.blocks import BLOCKS, Block, Step, blocks_in
from tests.docs.page_reader import KEEPS_RUNNING, fault_of, faults_of

PAGES = sorted({block.page for block in BLOCKS if block.steps and not block.not_run})
IN_CI = (
    "README.md",
    "docs/guide/conjunctions.md",
    "docs/guide/libp2p.md",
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


def test_only_a_loop_may_fail_before_it_succeeds() -> None:
    error, path = "meshd: no route [no-route]\n", "path a > b\n"
    loop = Step("until meshd route a b | grep b; do sleep 1; done", path)
    assert fault_of(loop, 0, error + error + path) is None
    assert fault_of(loop, 0, path + error) == "unexpected error, or none"
    assert fault_of(Step("meshd route a b", path), 0, error + path) == "unexpected error, or none"


def test_a_command_in_another_terminal_runs_until_ctrl_c(tmp_path: Path) -> None:
    server = (
        "import os, signal; signal.signal(signal.SIGINT, lambda *_: os._exit(3)); "
        f"open('ready', 'w'); print('{KEEPS_RUNNING}', flush=True); signal.pause()"
    )
    first = f'```console\n$ python3 -c "{server}"\n{KEEPS_RUNNING}\n$ rm ready\n```\n'
    (noticed,) = faults_of(blocks_in("", f"{first}```console\n^C\n$ true\n```\n"), tmp_path)
    assert ": exit code 3: " in noticed
