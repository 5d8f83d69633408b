"""The entry point of `make bench`, which measures meshd and its baselines on this machine.

`make bench ARGS='routes wire'` runs only the named subjects. With `--write`, the tables also
replace those in docs/benchmarks.md, which explains how to read them. Baselines are measured in the
same run as meshd, so ratios are more reliable than absolute times.
"""

import argparse
from collections.abc import Callable

from rich.console import Console

from tests.bench import (
    alerts,
    beacon_loss,
    broadcast,
    busy_gossip,
    command_memory,
    counter,
    dashboard,
    emulator,
    episodes,
    executor,
    features,
    first_token,
    fleet_sizes,
    full,
    goodput,
    idle_groups,
    job_releases,
    job_times,
    kernel,
    laser_chains,
    learned_speeds,
    load,
    local_links,
    local_start,
    million,
    model_shapes,
    moving_clients,
    one_pair,
    outages,
    overhead,
    placement,
    planet,
    programs,
    quiet,
    release_times,
    releases,
    reruns,
    resident_day,
    rollout,
    routes,
    sandbox,
    scale,
    servers,
    serving,
    size_search,
    sky,
    sockets,
    topology,
    transfer_cost,
    transfers,
    votes,
    waits,
    whole,
    wide,
    wire,
    wire_bytes,
    workflows,
)
from tests.bench.benchmark_page import MarkdownConsole, write_section
from tests.bench.measure import hardware, show_rows
from tests.user_data import isolate_user_data


def _show_routes(console: Console) -> None:
    show_rows(console, routes.rows())
    console.print()
    scale.show_scale(console)


SHOWS: dict[str, Callable[[Console], None]] = {
    "sky": lambda console: show_rows(console, sky.rows()),
    "topology": topology.show,
    "routes": _show_routes,
    "placement": lambda console: show_rows(console, placement.rows()),
    "job-times": job_times.show,
    "job-times-large": job_times.show_large_inputs,
    "job-times-gpus": job_times.show_gpus,
    "speeds": learned_speeds.show,
    "wide": wide.show,
    "shard-events": wide.show_events,
    "widest": wide.show_widest,
    "workflows": workflows.show,
    "wire": lambda console: show_rows(console, wire.rows()),
    "kernel": kernel.show,
    "whole": lambda console: whole.show(console, whole.THOUSAND),
    "large": lambda console: whole.show(console, whole.TEN_THOUSAND),
    "quiet": quiet.show,
    "busy-gossip": busy_gossip.show,
    "fleet-sizes": fleet_sizes.show,
    "beacon-loss": beacon_loss.show,
    "episodes": episodes.show,
    "programs": programs.show,
    "size": size_search.show,
    "resident-day": resident_day.show,
    "full": full.show,
    "sockets": sockets.show,
    "transfers": transfers.show,
    "bytes": wire_bytes.show,
    "bytes-large": wire_bytes.show_large,
    "lasers": laser_chains.show,
    "broadcast": broadcast.show,
    "transfer-cost": transfer_cost.show,
    "command-memory": command_memory.show,
    "votes": votes.show,
    "outages": outages.show,
    "load": load.show,
    "goodput": goodput.show,
    "planet": planet.show,
    "rollout": rollout.show,
    "executor": executor.show,
    "jobs": overhead.show,
    "counter": counter.show,
    "counter-full": counter.show_full,
    "reruns": reruns.show,
    "sandbox": sandbox.show,
    "serving": serving.show,
    "servers": servers.show,
    "first-token": first_token.show,
    "shapes": model_shapes.show,
    "clients": moving_clients.show,
    "dashboard": dashboard.show,
    "million": million.show,
    "pair": one_pair.show,
    "filing": million.show_filing,
    "emulator": emulator.show,
    "waits": waits.show,
    "features": features.show,
}
"""The function that measures and prints each subject, in the order in which subjects run."""

COMPARISONS: dict[str, Callable[[Console], None]] = {
    "releases": releases.show,
    "quiet-releases": quiet.compare,
    "episodes-releases": episodes.compare,
    "wide-releases": wide.compare,
    "counter-releases": counter.compare,
    "alerts": alerts.show,
    "idle-groups": idle_groups.show,
    "job-releases": job_releases.compare,
    "local-links": local_links.compare,
    "local-releases": local_start.compare,
    "transfer-releases": transfer_cost.compare,
    "bytes-releases": release_times.show,
}
"""Subjects that look for regressions since the latest release.

They run only when named, and are never written to the manual, which does not compare releases.
"""

SLOW = (
    *("planet", "large", "full", "serving", "shapes", "clients", "dashboard", "million"),
    *("pair", "filing", "emulator", "waits", "load", "quiet", "reruns", "counter-full"),
    *("job-times", "job-times-large", "speeds", "wide", "widest", "busy-gossip", "beacon-loss"),
    *("transfer-cost", "command-memory", "resident-day", "fleet-sizes", "goodput", "features"),
    *("job-times-gpus", "servers", "size", "first-token"),
    *("bytes", "bytes-large"),
)
"""Subjects that run only when named, because they need minutes, gigabytes or a browser."""

WRITTEN = (
    *("job-times", "job-times-large", "job-times-gpus", "goodput", "lasers", "executor", "jobs"),
    *("transfer-cost", "transfers", "routes", "pair", "quiet", "programs", "servers", "size"),
    *("bytes", "bytes-large"),
)
"""Subjects whose tables the manual keeps. Measure all of them again for each release."""

UNWRITTEN = tuple(subject for subject in SHOWS if subject not in WRITTEN)
"""Subjects for which the manual has only the command, so that `--write` just shows them."""


def main() -> None:
    """Run the subjects named on the command line, or by default all that are not in `SLOW`."""
    known = SHOWS | COMPARISONS
    parser = argparse.ArgumentParser(prog="make bench", description="Run meshd's benchmarks.")
    parser.add_argument(
        "subjects", nargs="*", metavar="SUBJECT", help=f"Any of: {', '.join(known)}."
    )
    parser.add_argument(
        "--write", action="store_true", help="Write the tables to docs/benchmarks.md too."
    )
    arguments = parser.parse_args()
    selected = arguments.subjects or [subject for subject in SHOWS if subject not in SLOW]
    unknown = [subject for subject in selected if subject not in known]
    if unknown:
        parser.error(f"unknown subject {unknown[0]}; choose from {', '.join(known)}")
    compared = [subject for subject in selected if subject in COMPARISONS]
    if compared and arguments.write:
        parser.error(f"the manual does not compare releases; run {compared[0]} without --write")
    console = Console(width=165)
    console.print(f"On {hardware()}\n", highlight=False)
    for subject, show in known.items():
        if subject in selected and arguments.write and subject in WRITTEN:
            markdown = MarkdownConsole(console)
            show(markdown)
            write_section(subject, hardware(), markdown.text)
        elif subject in selected:
            show(console)


if __name__ == "__main__":
    isolate_user_data()
    main()
