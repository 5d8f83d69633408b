"""`meshsim swarm` finds scenarios that break an invariant; `meshsim shrink` makes them small."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer
from rich.table import Table

from meshd.adapters.console import TextConsole, styled
from meshd.adapters.terminal import ProgressLine, print_bytes, print_json, print_line
from protocols.errors import MeshError
from sim.cli.output import EXIT_INTERRUPTED, EXIT_UNMET, fail, refuse
from sim.fuzz.campaign import CampaignResult, run_campaign
from sim.fuzz.generator import RECOVERY_S, generate_scenario
from sim.fuzz.seed_run import run_scenario
from sim.fuzz.shrinker import Shrinker
from sim.fuzz.sometimes import SEEDS_TO_REACH_ALL, SOMETIMES, never_reached
from sim.scenario.files import read_scenario, to_toml


def swarm(
    seeds: Annotated[int, typer.Option(min=1, help="Number of seeds.")] = 100,
    first: Annotated[int, typer.Option("--from", min=0, help="The first seed.")] = 0,
    jobs: Annotated[int, typer.Option(min=1, max=64, help="Processes.")] = 2,
    json: Annotated[bool, typer.Option("--json", help="Print a JSON object.")] = False,
) -> None:
    """Run random meshes under random faults. Exit 0: every invariant held; 1: one broke.

    With a single seed, its scenario is printed. Example: meshsim swarm --from 17 --seeds 1
    """
    if seeds == 1 and not json:
        print_bytes(to_toml(generate_scenario(first).scenario).encode())
    began = time.perf_counter()
    try:
        with ProgressLine() as line:
            campaign = run_campaign(
                range(first, first + seeds),
                min(jobs, seeds),
                lambda so_far: line.show(_progress(so_far, seeds)),
            )
    except KeyboardInterrupt:
        fail("interrupted", EXIT_INTERRUPTED)
    wall_s = time.perf_counter() - began
    missing = never_reached(campaign.reached) if seeds >= SEEDS_TO_REACH_ALL else ()
    if json:
        print_json(_as_json(campaign, wall_s, missing))
    else:
        _show(campaign, wall_s, missing)
    if campaign.failed or missing:
        raise typer.Exit(EXIT_UNMET)


def shrink(
    scenario: Annotated[
        Path | None,
        typer.Argument(help="A scenario that fails. Default: the random one of --seed."),
    ] = None,
    seed: Annotated[int, typer.Option(help="The seed under which it fails.")] = 1,
    out: Annotated[Path | None, typer.Option(help="File for the smallest scenario.")] = None,
) -> None:
    """Shrink a failing scenario: fewer faults, jobs, packets and nodes, and a shorter run.

    Exit 0: the smallest scenario is written; 1: the given one does not fail.

    Example: meshsim shrink --seed 17
    """
    try:
        if scenario is None:
            original = generate_scenario(seed).scenario
            folder = Path()
        else:
            document = read_scenario(scenario)
            original = document.scenario
            folder = document.folder
        result = run_scenario(original, seed, folder)
    except MeshError as error:
        refuse(error)
    if not result.violated:
        fail(f"no invariant breaks under seed {seed}", EXIT_UNMET)
    print_line(f"broken: {result.details}")
    shrinker = Shrinker(
        original, seed, result.violated, folder, lambda step: print_line(f"  {step}")
    )
    try:
        smallest = shrinker.run()
    except KeyboardInterrupt:
        smallest = shrinker.scenario
    path = out or Path(f"shrunk-{seed}.toml")
    path.write_text(to_toml(smallest), encoding="utf-8")
    result = run_scenario(smallest, seed, folder)
    print_line(f"after {shrinker.tries} tries: {result.details}")
    print_line(f"meshsim run {path} --seed {seed}")


def _progress(campaign: CampaignResult, seeds: int) -> str:
    failed = len(campaign.failed)
    return f"{campaign.seeds} of {seeds} seeds, {failed} failed, {campaign.checks:,} checks"


def _show(campaign: CampaignResult, wall_s: float, missing: tuple[str, ...]) -> None:
    console = TextConsole()
    rows = {
        "seeds": f"{campaign.seeds} in {wall_s:.0f} s; {campaign.rerun} of them run twice",
        "meshes": ", ".join(f"{n} {shape}" for shape, n in sorted(campaign.shapes.items())),
        "events": f"{campaign.events:,}",
        "invariant checks": f"{campaign.checks:,}",
        "faults": f"{sum(campaign.faults.values()):,} of {len(campaign.faults)} kinds",
        "liveness": f"recovered {RECOVERY_S} s after the last fault",
    }
    _print(console, rows)
    _print(console, {name: str(n) for name, n in sorted(campaign.faults.items())})
    console.print(styled("sometimes", "bold", " (seeds that reached the state)"))
    _print(console, {name: str(campaign.reached.get(name, 0)) for name in SOMETIMES})
    for name in missing:
        console.print(styled("never", "red", f"  {name}"))
    for result in campaign.failed:
        console.print(styled("broken", "red", f"  seed {result.seed}: {result.details[:400]}"))
        console.print(
            f"  meshsim swarm --from {result.seed} --seeds 1; meshsim shrink --seed {result.seed}"
        )
    if not campaign.failed and not missing:
        console.print(styled("every invariant held", "green"))


def _print(console: TextConsole, rows: dict[str, str]) -> None:
    table = Table(box=None, show_header=False, pad_edge=False)
    for name, text in rows.items():
        table.add_row(styled(name, "dim"), text)
    console.print(table)


def _as_json(
    campaign: CampaignResult, wall_s: float, missing: tuple[str, ...]
) -> dict[str, object]:
    return {
        "seeds": campaign.seeds,
        "rerun": campaign.rerun,
        "wall_seconds": round(wall_s, 3),
        "events": campaign.events,
        "checks": campaign.checks,
        "faults": dict(sorted(campaign.faults.items())),
        "sometimes": {name: campaign.reached.get(name, 0) for name in SOMETIMES},
        "never": missing,
        "failed": [
            {"seed": result.seed, "broken": result.violated, "about": result.details}
            for result in campaign.failed
        ],
    }
