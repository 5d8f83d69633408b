"""Keep one node or link impaired for a long time, and compare the work with two control runs.

Example: python -m tests.instants.lasting 'service:*' '*:passes:drained:*'

This is metamorphic testing of liveness. The work must end as it does without the fault, and about
as soon as it does if the victim is dead. A cell is named FEATURE:MESH:FAULT:VICTIM:ONSET:DURATION.
"""

import argparse
import gc
import sys
import time
from collections import Counter
from fnmatch import fnmatch
from functools import partial

from protocols.types import SECOND
from sim.scenario.files import to_toml
from tests.instants.lasting.lasting_cells import Cell, all_cells, chosen_cells
from tests.instants.lasting.lasting_rules import EXEMPTIONS, Comparison
from tests.instants.lasting.lasting_runs import run_cell, scenario_of

COMMAND = "python -m tests.instants.lasting"

say = partial(print, flush=True)


def compare(cells: list[Cell]) -> list[Cell]:
    """Judge cells, print a line for each and the uses of each exception, and return the failed."""
    began_s = time.process_time()
    comparison = Comparison()
    uses: Counter[str] = Counter()
    failed: list[Cell] = []
    for count, cell in enumerate(cells, 1):
        try:
            difference = comparison.difference(cell)
        except Exception as error:  # noqa: BLE001 - any exception in a node is a finding
            verdict = f"FAILED with {type(error).__name__}: {error}"
            failed.append(cell)
        else:
            verdict = str(comparison.endings[cell])
            if difference and (exemption := difference.exemption):
                verdict += f", by the exception {exemption.name}"
                uses[exemption.name] += 1
            elif difference:
                verdict = f"FAILED, {difference}"
                failed.append(cell)
        say(f"[{count}/{len(cells)}, {time.process_time() - began_s:.1f} CPU s] {cell} {verdict}")
    say(f"{len(cells)} cells in {len(comparison.endings)} runs, {len(failed)} failed")
    for exemption in EXEMPTIONS:
        say(f'{uses[exemption.name]:4} used {exemption.name}: "{exemption.quote}"')
    return failed


def explain(cell: Cell) -> None:
    """Run a cell, and print the steps of its jobs, the nodes' notes and the warnings."""
    ending, outcome = run_cell(cell)
    say(f"{cell} {ending}")
    for job in outcome.jobs:
        for step in job.steps:
            words = (job.name, step.what, step.shard, step.node, step.code)
            at_s = (step.at - outcome.start) / SECOND
            say(f"{at_s:9.2f} s", *(word for word in words if word not in (None, "")))
    for name, count in outcome.counters.items():
        if name.startswith("note."):
            say(f"{count:9} x {name}")
    for warning in outcome.warnings:
        say(f"warning: {warning}")


def select(pattern: str, among_all: bool) -> list[Cell]:
    """Return the cells that match a pattern. A whole name need not be that of a chosen cell."""
    cells = all_cells() if among_all or "*" not in pattern else chosen_cells()
    return [cell for cell in cells if fnmatch(str(cell), pattern)]


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("patterns", nargs="*", metavar="CELL", help="a name, or a pattern with *")
    parser.add_argument("--all", action="store_true", help="select among all combinations")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--list", action="store_true", help="list the cells, and run none")
    modes.add_argument("--steps", action="store_true", help="print what happens in each cell")
    modes.add_argument("--toml", action="store_true", help="print a cell's scenario for meshsim")
    options = parser.parse_args(arguments)
    cells: list[Cell] = []
    for pattern in options.patterns or ["*"]:
        if not (matching := select(pattern, options.all)):
            parser.error(f"no cell matches {pattern!r}; --list shows them, and --all adds more")
        cells = [*dict.fromkeys(cells + matching)]
    if options.list:
        say(*cells, sep="\n")
    elif options.toml:
        if len(cells) > 1:
            parser.error(f"--toml needs one cell, but {len(cells)} are selected")
        say(to_toml(scenario_of(cells[0])))
    elif options.steps:
        for cell in cells:
            explain(cell)
    elif failed := compare(cells):
        say(f"To see what happens in the cells that fail, run: {COMMAND} --steps", *failed)
        return 1
    return 0


if __name__ == "__main__":
    gc.freeze()  # Otherwise each collection of a finished run's nodes also visits all modules.
    sys.exit(main())
