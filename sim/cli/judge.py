"""`meshsim judge`: compares shard placement with an oracle and with other systems' policies."""

from __future__ import annotations

from typing import Annotated

import typer

from meshd.base.intake.functions import UserFunction
from meshd.cli.output import Catalog, Json, LinkRules, print_table
from meshd.host.adapters.terminal import print_json, print_line, print_status, working
from meshd.host.adapters.user_files import read_user_function
from meshd.host.offline import OfflineSource
from meshd.orbits.sky import format_time
from meshd.scheduler.placement.own_rule import check_placement
from protocols.errors import InputError
from sim.benchmarks.constellation import RATE_BPS, Layout
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import (
    FIRST_HELD_OUT_SEED,
    ORACLE,
    PASS_POLICIES,
    POLICIES,
    PolicyRun,
    ScoreRow,
    run_all,
    score_rows,
)
from sim.benchmarks.workloads import PASSES, WORKLOADS
from sim.cli.options import FirstSeed, Processes
from sim.cli.output import EXIT_USAGE, fail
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

GRADED_WORLD = "80%"
"""The workload on which `meshsim grade` compares placement rules."""

Seeds = Annotated[
    int,
    typer.Option(
        min=1,
        help=f"Number of seeds per workload. Confidence intervals need at least {SEEDS_NEEDED}.",
    ),
]
Workloads = Annotated[
    str,
    typer.Option(
        "--worlds", help="Comma-separated workloads to run, such as '80%,bursty'. Default: all."
    ),
]
Policies = Annotated[
    str,
    typer.Option(
        "--policies",
        help="Comma-separated placement policies to compare, such as 'meshd,random'. The oracle "
        "always runs. Default: all.",
    ),
]
Rules = Annotated[
    list[str] | None,
    typer.Option(
        "--placement", help="Your own placement rule to compare, as FILE.py:FUNCTION. Repeatable."
    ),
]
Constellation = Annotated[
    str | None,
    typer.Option(
        help="Preset or constellation code to place the jobs on. Default: the benchmark's own "
        "shell of 528 satellites."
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
    processes: Processes = 2,
    json: Json = False,
) -> None:
    """Benchmark job placement against an oracle and other policies.

    Every policy places the same jobs on the same satellites, and their completion times are
    compared. The policy `meshd` is the code that daemons run. The oracle knows the state of every
    satellite and the run time of every shard, and places each shard where it will finish first.
    In the workload `passes`, satellites have no lasers and the oracle also knows their contacts.
    Seeds below 100 were used to tune meshd's placement, so use higher ones for a fair comparison.

    Example: meshsim judge --seeds 6 --worlds 80%

    Example: meshsim judge --placement mine.py:place --constellation iridium --worlds 80%
    """
    workloads = _select(worlds, [workload.name for workload in WORKLOADS], "world")
    names = _select(policies, list(POLICIES), "policy")
    names = [ORACLE, *(name for name in names if name != ORACLE)]
    runs: list[PolicyRun] = []
    own = [check_placement(read_user_function(rule)) for rule in dict.fromkeys(rules or ())]
    layout = _layout(constellation, catalog, link or [])
    if layout is not None and PASSES.name in workloads:
        problem = f"the world {PASSES.name} has a fleet of its own"
        if worlds:
            fail(f"{problem}; run it without --constellation and --catalog", EXIT_USAGE)
        print_status(f"Left out: {problem}.")
        workloads.remove(PASSES.name)
    if PASSES.name in workloads and (unfit := [n for n in names if n not in PASS_POLICIES]):
        print_status(f"Left out of the world {PASSES.name}, which has no sunlight: {unfit[0]}.")
    total = len(workloads) * seeds
    results = run_all(workloads, [*names, *own], range(first, first + seeds), processes, layout)
    for done, result in enumerate(results, 1):
        runs += result
        print_status(f"{done} of {total}: {result[0].world}, seed {result[0].seed}")
    rows = score_rows(runs)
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


def _percent(value: ConfidenceInterval) -> str:
    if value.median is None:
        return "none"
    interval = "" if value.low is None else f" [{value.low:.1f} to {value.high:.1f}]"
    return f"{value.median:.1f} %{interval}"
