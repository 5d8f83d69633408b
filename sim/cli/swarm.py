"""`meshsim swarm` fuzzes for invariant violations; `meshsim shrink` minimizes a failing case."""

import shlex
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from statistics import median
from typing import Annotated

import click

from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout
from meshd.cli.output import Json, print_fields
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import (
    ProgressLine,
    print_bytes,
    print_json,
    print_line,
    print_status,
)
from protocols.errors import InputError, MeshError
from sim.cli.options import FirstSeed, Processes
from sim.cli.output import EXIT_INTERRUPTED, EXIT_UNMET, fail, print_verdict
from sim.fuzz.absences import ABSENCE_SEEDS, ABSENCE_SOMETIMES
from sim.fuzz.campaign import CampaignResult, SeedCost, run_campaign
from sim.fuzz.chains import CHAIN_SEEDS
from sim.fuzz.cluster import CLUSTER_FIRST_SEED
from sim.fuzz.generator import generate_scenario, select_seeds
from sim.fuzz.gpus import GPU_SEEDS, GPU_SOMETIMES
from sim.fuzz.ledgers import LEDGER_SEEDS, LEDGER_SOMETIMES
from sim.fuzz.lost_disks import LOST_DISK_SEEDS, LOST_DISK_SOMETIMES
from sim.fuzz.packs import PACK_SEEDS, PACK_SOMETIMES
from sim.fuzz.pairs import all_pairs, never_met
from sim.fuzz.recovery_time import RECOVERY_S
from sim.fuzz.seed_run import run_scenario
from sim.fuzz.servers import SERVER_SEEDS, SERVER_SOMETIMES
from sim.fuzz.shrinker import Shrinker
from sim.fuzz.silences import SILENCE_SEEDS, SILENCE_SOMETIMES
from sim.fuzz.sometimes import (
    CHAIN_SOMETIMES,
    SEEDS_TO_REACH_ALL,
    SOMETIMES,
    UNATTENDED_SOMETIMES,
    never_reached,
)
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED
from sim.invariants.waivers import Waiver
from sim.scenario.files import read_scenario, to_toml

FAULTS_LISTED = 4
"""Number of the faults that a capability never met which the text report names. JSON has all."""

COSTS_LISTED = 5
"""Number of the costliest seeds that the text report names. JSON has every seed."""

Seeds = Annotated[
    int, Option(min=1, help="Number of seeds to run. Each seed generates one scenario.")
]
OnlyPasses = Annotated[
    bool,
    Option("--passes", help="Run only seeds whose satellites have gaps of hours."),
]
OnlyTruth = Annotated[
    bool,
    Option("--truth", help="Run only seeds whose passes or clocks differ from the plan."),
]
OnlyOverload = Annotated[
    bool,
    Option("--overload", help="Run only seeds whose links are slow and overloaded."),
]
OnlyVersions = Annotated[
    bool,
    Option("--versions", help="Run only seeds whose sky changes during the run."),
]
Cluster = Annotated[
    bool,
    Option(
        "--cluster",
        help=f"Add {CLUSTER_FIRST_SEED:,} to each seed. Those seeds also have users, priorities, "
        "wide shards, unequal nodes and published outputs.",
    ),
]
Unattended = Annotated[
    bool,
    Option(
        "--unattended",
        help=f"Add {UNATTENDED_FIRST_SEED:,} to each seed. Those seeds have standing jobs, small "
        "disks, flipped bits, wrong dates, retentions and renewals.",
    ),
]
Chains = Annotated[
    bool,
    Option(
        "--chains",
        help=f"Add {CHAIN_SEEDS.start:,} to each seed. In those seeds, faults strike while jobs "
        "publish, follow and reuse outputs.",
    ),
]
FailingScenario = Annotated[
    Path | None,
    Argument(
        help="Scenario file that violates an invariant. Default: the scenario that `meshsim "
        "swarm` generates from --seed."
    ),
]
FailingSeed = Annotated[int, Option(help="Random seed with which the scenario fails.")]
ShrunkFile = Annotated[
    str | None,
    Option(
        "--out",
        "-o",
        help="File to write the reduced scenario to, or - for stdout. Default: shrunk-SEED.toml.",
    ),
]


def swarm(
    seeds: Seeds = 100,
    first: FirstSeed = 0,
    processes: Processes = 2,
    json: Json = False,
    passes: OnlyPasses = False,
    truth: OnlyTruth = False,
    overload: OnlyOverload = False,
    versions: OnlyVersions = False,
    cluster: Cluster = False,
    unattended: Unattended = False,
    chains: Chains = False,
) -> None:
    """Fuzz random networks with random faults and check invariants.

    Each seed generates one scenario. With --seeds 1, that scenario is also printed as TOML.
    Seeds that --passes, --truth, --overload or --versions skip do not count towards --seeds.

    Exit status: 0 if every invariant held; 1 if one was violated, or if a long campaign never
    reached a state that it should cover.

    Example: meshsim swarm --first-seed 17 --seeds 1
    """
    is_filtered = passes or truth or overload or versions
    first += _offset(is_filtered=is_filtered, cluster=cluster, unattended=unattended, chains=chains)
    goals = _goals_of(first)
    chosen = select_seeds(
        first, seeds, passes=passes, truth=truth, overload=overload, versions=versions
    )
    if is_filtered or cluster:
        _check_below_unattended(chosen[-1])
    if seeds == 1 and not json:
        print_bytes(to_toml(generate_scenario(chosen[0]).scenario).encode())
    began = time.perf_counter()
    try:
        with ProgressLine() as line:
            campaign = run_campaign(chosen, min(processes, seeds), _reporter(line, seeds))
    except KeyboardInterrupt:
        fail("interrupted", EXIT_INTERRUPTED)
    wall_s = time.perf_counter() - began
    is_mixed = goals != _goals_of(chosen[-1])
    is_complete = seeds >= SEEDS_TO_REACH_ALL and not is_filtered and not is_mixed
    missing = never_reached(campaign.reached, goals) if is_complete else ()
    if json:
        print_json(_as_json(campaign, wall_s, missing, goals))
    else:
        _show(campaign, wall_s, missing, goals)
    if campaign.failed or missing:
        raise click.exceptions.Exit(EXIT_UNMET)


def _offset(*, is_filtered: bool, cluster: bool, unattended: bool, chains: bool) -> int:
    """Return the first seed of the chosen kind, or raise `InputError` if the kinds conflict."""
    if unattended + chains + (is_filtered or cluster) > 1:
        option = "--unattended" if unattended else "--chains"
        raise InputError("bad-options", f"{option} has seeds of its own: give no other kind")
    if chains:
        return CHAIN_SEEDS.start
    return CLUSTER_FIRST_SEED * cluster + UNATTENDED_FIRST_SEED * unattended


def _goals_of(seed: int) -> tuple[str, ...]:
    """Return the states that a long campaign of this kind of seed must reach."""
    kinds = {
        CHAIN_SEEDS: CHAIN_SOMETIMES,
        LOST_DISK_SEEDS: LOST_DISK_SOMETIMES,
        LEDGER_SEEDS: LEDGER_SOMETIMES,
        SERVER_SEEDS: SERVER_SOMETIMES,
        PACK_SEEDS: PACK_SOMETIMES,
        GPU_SEEDS: GPU_SOMETIMES,
        ABSENCE_SEEDS: ABSENCE_SOMETIMES,
        SILENCE_SEEDS: SILENCE_SOMETIMES,
    }
    usual = UNATTENDED_SOMETIMES if seed >= UNATTENDED_FIRST_SEED else SOMETIMES
    return next((goals for seeds, goals in kinds.items() if seed in seeds), usual)


def _check_below_unattended(last_seed: int) -> None:
    if last_seed >= UNATTENDED_FIRST_SEED:
        raise InputError(
            "bad-options",
            f"the campaign would reach seed {last_seed:,}, but those from "
            f"{UNATTENDED_FIRST_SEED:,} on belong to --unattended: lower --first-seed or --seeds",
        )


def shrink(scenario: FailingScenario = None, seed: FailingSeed = 1, out: ShrunkFile = None) -> None:
    """Reduce a failing scenario to a small one that still fails.

    The command removes faults, jobs, packets and nodes, and shortens the run, for as long as the
    invariant is still violated.

    Exit status: 0 if the reduced scenario was written; 1 if the given scenario does not fail; 2 if
    the file cannot be written, in which case the scenario is printed.

    Example: meshsim shrink --seed 17
    """
    if scenario is None:
        original = generate_scenario(seed).scenario
        folder = Path()
    else:
        document = read_scenario(scenario)
        original = document.scenario
        folder = document.folder
    result = run_scenario(original, seed, folder)
    if not result.violated:
        fail(f"no invariant breaks under seed {seed}", EXIT_UNMET)
    report = print_status if is_stdout(out) else print_line
    report(f"broken: {result.details}")
    shrinker = Shrinker(original, seed, result.violated, folder, lambda step: report(f"  {step}"))
    try:
        smallest = shrinker.run()
    except KeyboardInterrupt:
        smallest = shrinker.scenario
    text = to_toml(smallest).encode()
    if is_stdout(out):
        print_bytes(text)
        return
    path = Path(f"shrunk-{seed}.toml" if out is None else out)
    try:
        write_file(path, [text])
    except MeshError:
        print_bytes(text)  # Shrinking may have taken minutes.
        raise
    result = run_scenario(smallest, seed, folder)
    print_line(f"after {shrinker.tries} tries: {result.details}")
    print_line(f"meshsim run {shlex.quote(str(path))} --seed {seed}")


def _reporter(line: ProgressLine, seeds: int) -> Callable[[CampaignResult], None]:
    """Return a callback that shows progress, and names each seed as soon as it has failed.

    A campaign can take hours, and would otherwise lose its findings when it is interrupted.
    """
    named: set[int] = set()

    def report(campaign: CampaignResult) -> None:
        for result in campaign.failed:
            if result.seed not in named:
                named.add(result.seed)
                print_status(f"meshsim: seed {result.seed} failed: {result.violated}")
        failed = len(campaign.failed)
        line.show(f"{campaign.seeds} of {seeds} seeds, {failed} failed, {campaign.checks:,} checks")

    return report


def _show(
    campaign: CampaignResult,
    wall_s: float,
    missing: tuple[str, ...],
    goals: tuple[str, ...] = SOMETIMES,
) -> None:
    rows = {
        "seeds": f"{campaign.seeds} in {wall_s:.0f} s; {campaign.rerun} of them run twice",
        "meshes": ", ".join(f"{n} {shape}" for shape, n in sorted(campaign.shapes.items())),
        "events": f"{campaign.events:,}",
        "invariant checks": f"{campaign.checks:,}",
        "faults": f"{sum(campaign.faults.values()):,} of {len(campaign.faults)} kinds",
        "liveness": f"checked {RECOVERY_S} s or more after the last fault",
    }
    print_fields(list(rows.items()))
    if campaign.faults:
        print_fields(sorted(campaign.faults.items()))
    if campaign.costs:
        _show_costs(campaign.costs)
    print_line("sometimes (seeds that reached the state)")
    print_fields([(name, campaign.reached.get(name, 0)) for name in goals])
    print_line("waivers (seeds in which one excused a failed check)")
    print_fields([(waiver.value, campaign.waivers[waiver]) for waiver in Waiver])
    if goals is SOMETIMES:
        _show_pairs(never_met(campaign.pairs))
    for name in missing:
        print_verdict("never", name, good=False)
    for result in campaign.failed:
        print_verdict("broken", f"seed {result.seed}: {result.details[:400]}", good=False)
        seed = result.seed
        print_line(f"  meshsim swarm --first-seed {seed} --seeds 1; meshsim shrink --seed {seed}")
        print_line(f"  meshsim history --seed {seed}")
    if not campaign.failed and not missing:
        print_verdict("every invariant held", good=True)


def _show_costs(costs: list[SeedCost]) -> None:
    times = [cost.cpu_seconds for cost in costs]
    print_line(
        f"costliest seeds (CPU time: {sum(times):.1f} s in all, median {median(times):.1f} s)"
    )
    costliest = sorted(costs, key=lambda cost: -cost.cpu_seconds)[:COSTS_LISTED]
    rows = [
        (f"seed {cost.seed}", f"{cost.cpu_seconds:.1f} s, {cost.events:,} events, {cost.shape}")
        for cost in costliest
    ]
    print_fields(rows)


def _show_pairs(unmet: dict[str, list[str]]) -> None:
    count = sum(map(len, unmet.values()))
    total = sum(1 for _ in all_pairs())
    print_line(f"pairs of capability and fault that never met: {count:,} of {total:,}")
    if unmet:
        print_fields([(name, some_names(faults, FAULTS_LISTED)) for name, faults in unmet.items()])


def _as_json(
    campaign: CampaignResult,
    wall_s: float,
    missing: tuple[str, ...],
    goals: tuple[str, ...] = SOMETIMES,
) -> dict[str, object]:
    return {
        "seeds": campaign.seeds,
        "rerun": campaign.rerun,
        "wall_seconds": round(wall_s, 3),
        "cpu_seconds": round(sum(cost.cpu_seconds for cost in campaign.costs), 3),
        "costs": [asdict(cost) for cost in sorted(campaign.costs, key=lambda cost: cost.seed)],
        "events": campaign.events,
        "checks": campaign.checks,
        "faults": dict(sorted(campaign.faults.items())),
        "sometimes": {name: campaign.reached.get(name, 0) for name in goals},
        "never": missing,
        "waivers": {waiver.value: campaign.waivers[waiver] for waiver in Waiver},
        "never_met": never_met(campaign.pairs),
        "failed": [
            {"seed": result.seed, "broken": result.violated, "about": result.details}
            for result in campaign.failed
        ],
    }
