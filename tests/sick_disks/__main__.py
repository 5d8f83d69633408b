"""Prints the table of roles and faults, with the times of real daemons and of the simulator.

Run `python -m tests.sick_disks` as root. It exits with 1 if an outcome is not the promised one.
"""

import argparse
import sys

from rich.console import Console
from rich.table import Table

from tests.sick_disks.real_cells import Cell, UnavailableError, run_on_daemons
from tests.sick_disks.roles import ROLES
from tests.sick_disks.testbeds import SimulatedTestbed
from tests.sick_disks.trials import (
    FSYNC_S,
    PROBLEMS,
    SLOW_ROWS,
    Outcome,
    columns_of,
    promised_outcome,
    run_cell,
)
from tests.user_data import isolate_user_data

LEGEND = """\
Each cell gives the seconds until the work ended, on daemons and (in the simulator).
After "+" come the seconds from the end of the fault until the daemon did its part again."""
"""The text below the tables."""


def main() -> int:
    """Run the rows that the command line names, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.sick_disks", description=__doc__)
    known = [*ROLES, *SLOW_ROWS]
    parser.add_argument("rows", nargs="*", help=f"any of {', '.join(known)}; by default all")
    parser.add_argument("--at-once", type=int, default=2, help="number of cells that run at once")
    parser.add_argument("--fault", action="append", help="only this column; may be repeated")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - set(known):
        parser.error(f"there is no row {min(unknown)}; choose from {', '.join(known)}")
    rows = list(dict.fromkeys(arguments.rows or known))
    cells = [(row, column) for row in rows for column in columns_of(row)]
    cells = [cell for cell in cells if not arguments.fault or cell[1] in arguments.fault]
    if not cells:
        parser.error(f"these rows have no such fault; choose from dead, {', '.join(PROBLEMS)}")
    texts: dict[Cell, str] = {}
    is_kept = True
    progress = Console(stderr=True, markup=False, highlight=False)
    try:
        for cell, real in run_on_daemons(cells, arguments.at_once):
            simulated = run_cell(SimulatedTestbed, *cell)
            texts[cell] = _describe(real, simulated)
            progress.print(f"{len(texts)}/{len(cells)} {' '.join(cell)}: {texts[cell]}")
            if not real == simulated == promised_outcome(*cell):
                is_kept = False
                progress.print(f"  WRONG: on daemons {real}\n  simulated {simulated}")
    except UnavailableError as error:
        parser.error(str(error))
    _print_tables(texts, rows)
    return 0 if is_kept else 1


def _describe(real: Outcome, simulated: Outcome) -> str:
    text = "waits" if real.work == "waits" else f"{real.work_s:.0f} ({simulated.work_s:.0f})"
    if real.work not in ("done", "waits"):
        text = f"{real.work} {text}"
    return f"{text} +{real.recovery_s:.0f}" if real.recovery_s else text


def _print_tables(texts: dict[Cell, str], rows: list[str]) -> None:
    console = Console()
    for title, group, columns in (
        ("role", ROLES, ("dead", *PROBLEMS)),
        ("seconds for an fsync", SLOW_ROWS, FSYNC_S),
    ):
        table = Table(title, *columns)
        for row in rows:
            if row in group:
                table.add_row(row, *(texts.get((row, column), "") for column in columns))
        if table.rows:
            console.print(table)
    console.print(LEGEND)


if __name__ == "__main__":
    isolate_user_data()
    sys.exit(main())
