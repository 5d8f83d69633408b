"""`meshsim judge`: compares shard placement with an oracle and with other systems' policies."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Annotated

from meshd.base.intake.functions import UserFunction
from meshd.base.options import Option
from meshd.base.units import parse_bytes, parse_duration
from meshd.cli.output import Catalog, Json, LinkRules, print_table
from meshd.host.adapters.terminal import print_json, print_line, print_status, working
from meshd.host.adapters.user_files import read_user_function
from meshd.host.offline import OfflineSource
from meshd.orbits.sky import format_time
from meshd.scheduler.placement.own_rule import check_placement
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError
from protocols.transfer_budget import TRANSFER_MEMORY_MB, TRANSFER_MEMORY_MB_MAX
from protocols.types import HOUR
from sim.benchmarks.constellation import RATE_BPS, Layout
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import (
    FIRST_HELD_OUT_SEED,
    ORACLE,
    PASS_POLICIES,
    POLICIES,
    WHOLE_NODES,
    PolicyRun,
    ScoreRow,
    run_all,
    score_rows,
)
from sim.benchmarks.whole_nodes import obstacle_to_whole_nodes
from sim.benchmarks.workloads import PASSES, WORKLOADS, PlacementWorkload
from sim.cli.options import FirstSeed, Processes
from sim.cli.output import EXIT_USAGE, fail
from sim.engine.repeated_bytes import PATTERN_BYTES
from sim.report.confidence import SEEDS_NEEDED, ConfidenceInterval

HEADINGS = (
    "world",
    "policy",
    "over the oracle",
    "p99 over its",
    "late",
    "messages a shard",
    "mean",
    "battery",
)
"""Column headings of the table of results."""

LEARNING_MAX_NS = HOUR
"""Maximum of `--learn`. All jobs of a run are generated before it starts."""

GRADED_WORLD = next(workload for workload in WORKLOADS if workload.name == "80%")
"""The workload on which `meshsim grade` compares placement rules."""

Seeds = Annotated[
    int,
    Option(
        min=1,
        help=f"Number of seeds per workload. Confidence intervals need at least {SEEDS_NEEDED}.",
    ),
]
Workloads = Annotated[
    str,
    Option(
        "--worlds", help="Comma-separated workloads to run, such as '80%,bursty'. Default: all."
    ),
]
Policies = Annotated[
    str,
    Option(
        "--policies",
        help="Comma-separated placement policies to compare, such as 'meshd,random'. The oracle "
        "always runs. Default: all.",
    ),
]
Rules = Annotated[
    list[str] | None,
    Option(
        "--placement", help="Your own placement rule to compare, as FILE.py:FUNCTION. Repeatable."
    ),
]
Constellation = Annotated[
    str | None,
    Option(
        help="Preset or constellation code to place the jobs on. Default: the benchmark's own "
        "shell of 528 satellites."
    ),
]
Whole = Annotated[
    bool,
    Option(
        "--whole",
        help="Run each workload on whole simulated nodes too. On 66 satellites, allow several "
        "minutes for each workload and seed, or one or two with small inputs.",
    ),
]
UndeclaredSpeeds = Annotated[
    bool,
    Option(
        "--undeclared-speeds",
        help="Let every node advertise speed 1. The oracles still know the true speeds.",
    ),
]
Learn = Annotated[
    str | None,
    Option(help="Extra time for which jobs run before any is scored, such as 2m."),
]
InputSize = Annotated[
    str | None,
    Option(
        help="Size of each shard's input, such as 1kB, which also limits its output. Default: the "
        "workload's own."
    ),
]
TransferMemory = Annotated[
    int | None,
    Option(
        min=TRANSFER_MEMORY_MB,
        max=TRANSFER_MEMORY_MB_MAX,
        help="Memory of each whole node for data in flight, in MiB. It needs --whole. "
        "Default: as much as the node's links need, up to 2048.",
    ),
]


def judge(
    seeds: Seeds = 3,
    first: FirstSeed = FIRST_HELD_OUT_SEED,
    worlds: Workloads = "",
    policies: Policies = "",
    rules: Rules = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    link: LinkRules = None,
    whole: Whole = False,
    undeclared_speeds: UndeclaredSpeeds = False,
    learn: Learn = None,
    input_size: InputSize = None,
    transfer_memory_mb: TransferMemory = None,
    processes: Processes = 2,
    json: Json = False,
) -> None:
    """Benchmark job placement against an oracle and other policies.

    Every policy places the same jobs on the same satellites, and their completion times are
    compared. The policy `meshd` is the daemons' placement code in a model of the mesh. The oracle
    knows every satellite's state and every run time, and places each shard where it ends first.
    In the workload `passes`, satellites have no lasers and the oracle also knows their contacts.
    The workload `gpus` compares only whole nodes with the oracles.
    Seeds below 100 were used to tune meshd's placement, so use higher ones for a fair comparison.

    Example: meshsim judge --seeds 6 --worlds 80%

    Example: meshsim judge --placement mine.py:place --constellation iridium --worlds 80%
    """
    names = _select(policies, list(POLICIES), "policy")
    names = [ORACLE, *(name for name in names if name != ORACLE)]
    own = [check_placement(read_user_function(rule)) for rule in dict.fromkeys(rules or ())]
    layout = _layout(constellation, catalog, link or [])
    chosen = _workloads(worlds, layout, whole)
    workloads = [_variant(each, undeclared_speeds, learn, input_size) for each in chosen]
    workloads = [_with_memory(each, transfer_memory_mb, whole) for each in workloads]
    if PASSES in chosen and (unfit := [n for n in names if n not in PASS_POLICIES]):
        print_status(f"Left out of the world {PASSES.name}, which has no sunlight: {unfit[0]}.")
    if whole:
        names.append(WHOLE_NODES)
        print_status("Whole nodes use the built-in placement, and need seconds for each satellite.")
    results = run_all(workloads, [*names, *own], range(first, first + seeds), processes, layout)
    rows = score_rows(_collect(results, len(workloads) * seeds))
    if json:
        print_json(rows)
    else:
        _show(rows, seeds)


def grade_placement(
    rules: list[UserFunction],
    constellation: str | None,
    catalog: list[str] | None,
    link: list[str],
    seed: int,
    json: bool,
) -> None:
    """Compare placement rules with the built-in one in a single run, for `meshsim grade`."""
    policies: list[str | UserFunction] = [ORACLE, "meshd", "random", *map(check_placement, rules)]
    layout = _layout(constellation, catalog, link)
    with working("grading the placement rules"):
        (runs,) = run_all([GRADED_WORLD], policies, [FIRST_HELD_OUT_SEED + seed], 1, layout)
    if json:
        print_json({"placement": score_rows(runs)})
    else:
        _show(score_rows(runs), 1, "meshsim judge --placement with ")


def _workloads(text: str, layout: Layout | None, whole: bool) -> list[PlacementWorkload]:
    """Return the workloads that `--worlds` selects, or all that can run if it is empty."""
    names = _select(text, [workload.name for workload in WORKLOADS], "world")
    workloads = []
    for workload in (each for each in WORKLOADS if each.name in names):
        if layout is not None and workload.passes:
            problem = f"the world {workload.name} has a fleet of its own"
            advice = "without --constellation and --catalog"
        elif workload.gpu_load and not whole:
            problem = f"only whole nodes have the GPUs of the world {workload.name}"
            advice = "with --whole"
        elif whole and (obstacle := obstacle_to_whole_nodes(workload)):
            problem = f"whole nodes cannot run the world {workload.name}, because {obstacle}"
            advice = "without --whole"
        else:
            workloads.append(workload)
            continue
        if text:
            fail(f"{problem}; run it {advice}", EXIT_USAGE)
        print_status(f"Left out: {problem}.")
    return workloads


def _variant(
    workload: PlacementWorkload, undeclared_speeds: bool, learn: str | None, input_size: str | None
) -> PlacementWorkload:
    """Return a workload with the changes that the options ask for."""
    learning_ns = 0 if learn is None else parse_duration(learn)
    if not 0 <= learning_ns <= LEARNING_MAX_NS:
        fail(f"--learn must be at most {LEARNING_MAX_NS // HOUR}h, not {learn}", EXIT_USAGE)
    size = workload.input_bytes if input_size is None else parse_bytes(input_size)
    if not PATTERN_BYTES <= size <= BLOB_BYTES_MAX:
        bounds = f"from {PATTERN_BYTES} bytes to {BLOB_BYTES_MAX >> 20} MiB"
        fail(f"--input-size must be {bounds}, not {input_size}", EXIT_USAGE)
    sized = workload.with_inputs_of(size)
    return replace(sized, declares_speeds=not undeclared_speeds, learning_ns=learning_ns)


def _with_memory(
    workload: PlacementWorkload, memory_mb: int | None, whole: bool
) -> PlacementWorkload:
    """Return a workload whose nodes have the budget of `--transfer-memory-mb`, if it is given."""
    if memory_mb and not whole:
        fail("--transfer-memory-mb needs --whole, because the models have no windows", EXIT_USAGE)
    return replace(workload, transfer_memory_mb=memory_mb)


def _collect(results: Iterable[list[PolicyRun]], total: int) -> list[PolicyRun]:
    """Return the runs of all `total` results, and report the progress as each arrives."""
    runs: list[PolicyRun] = []
    for done, result in enumerate(results, 1):
        runs += result
        print_status(f"{done} of {total}: {result[0].world}, seed {result[0].seed}")
    return runs


def _layout(constellation: str | None, catalog: list[str] | None, link: list[str]) -> Layout | None:
    """Return the network of the chosen constellation, or None if none was chosen."""
    from sim.research.study import open_study

    if not (constellation or catalog):
        if link:
            raise InputError("usage", "--link needs --constellation or --catalog")
        return None
    study = open_study(OfflineSource(constellation, catalog, None, link))
    with working("computing the links"):
        layout = layout_of(study.sky, study.policy, study.start)
    print_status(
        f"Using {len(layout.positions_km):,} connected satellites of {study.sky.n_satellites:,}, "
        f"with their links at {format_time(study.start)}, each at {RATE_BPS / 1e9:g} Gbit/s."
    )
    return layout


def _select(text: str, known: list[str], what: str) -> list[str]:
    """Return the `known` names that a comma-separated list selects, or all if it is empty.

    An unknown name ends the command with a usage error, which calls the name a `what`.
    """
    names = [name.strip() for name in text.split(",") if name.strip()]
    for name in names:
        if name not in known:
            fail(f"no {what} is called {name!r}; there are: {', '.join(known)}", EXIT_USAGE)
    return [name for name in known if name in names] or known


def _show(rows: list[ScoreRow], seeds: int, command: str = "") -> None:
    table = []
    world = ""
    with_batteries = {row.world for row in rows if row.battery}
    for row in rows:
        table.append(
            (
                "" if row.world == world else row.world,
                row.policy,
                _percent(row.over_oracle),
                _percent(row.p99_over_oracle),
                f"{row.missed:.2f} %",
                f"{row.messages:.1f}",
                f"{row.mean_s:.2f} s",
                f"{row.battery:.1f} %" if row.world in with_batteries else "",
            )
        )
        world = row.world
    print_table(HEADINGS, table, "")
    print_line(
        "The percentages show how far the mean and p99 job completion times exceed the oracle's.",
        "The oracle knows everything but is greedy, so a policy can beat it.",
        f"Values are medians over {seeds} seeds, with the 95 % confidence interval (paired by "
        "seed) in brackets."
        if seeds >= SEEDS_NEEDED
        else f"Values are medians. For confidence intervals, use {command}--seeds {SEEDS_NEEDED} "
        "or more.",
        "late: jobs that missed their deadline.",
        "battery: share of the energy for work that came from batteries.",
    )
    if any(row.policy == WHOLE_NODES for row in rows):
        print_line("The messages of whole nodes are all frames on all links, including gossip.")


def _percent(value: ConfidenceInterval) -> str:
    if value.median is None:
        return "none"
    interval = "" if value.low is None else f" [{value.low:.1f} to {value.high:.1f}]"
    return f"{value.median:.1f} %{interval}"
