"""Run mutation tests, and report the seed and the invariant that catch each planted bug.

Usage: python -m tests.mutants [NAME...] [--seeds N] [--from N] [--store] [--shrink] [--jobs N]
       python -m tests.mutants [NAME...] --stored
"""

import argparse
import multiprocessing
import sys
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial

from rich.console import Console
from rich.table import Table

from tests.mutants.hunt import MUTANTS, Catch, hunt, hunt_stored, remember, shrunk, store


def main() -> int:
    options = _parser().parse_args()
    names = options.names or list(MUTANTS)
    table = Table(box=None, pad_edge=False)
    for column in ("mutant", "caught at seed", "seeds tried", "by", "what it does", "where"):
        table.add_column(column)
    catches: dict[str, Catch] = {}
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("spawn")) as pool:
        hunts = {pool.submit(_searcher(options), name): name for name in names}
        for future in as_completed(hunts):
            name = hunts[future]
            try:
                catch = future.result()
            except AssertionError as error:
                sys.stderr.write(f"{name}: {error}\n")
                catch = Catch(name, None, "", 0)
            if catch.by and not options.stored and not options.first:
                remember(name, catch.by.seed)
            if options.shrink:
                catch = pool.submit(shrunk, catch).result()
            if options.store and catch.by and (violation := store(catch)):
                sys.stderr.write(f"seed {catch.by.seed} also fails without {name}: {violation}\n")
                catch = Catch(name, None, "", catch.tried)
            catches[name] = catch
            sys.stderr.write(f"{name}: {_outcome(catch)} {catch.invariant}\n")
    for name in names:
        catch, mutant = catches[name], MUTANTS[name]
        tried = str(catch.tried)
        table.add_row(name, _outcome(catch), tried, catch.invariant, mutant.does, mutant.where)
    survivors = sum(catch.by is None for catch in catches.values())
    Console(width=220 if not sys.stdout.isatty() else None).print(table)
    Console().print(f"{len(names) - survivors} of {len(names)} mutants caught")
    return 1 if survivors else 0


def _outcome(catch: Catch) -> str:
    return "survived" if catch.by is None else str(catch.by.seed)


def _searcher(options: argparse.Namespace) -> Callable[[str], Catch]:
    if options.stored:
        return hunt_stored
    return partial(hunt, seeds=range(options.first, options.first + options.seeds))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", choices=[[], *sorted(MUTANTS)], metavar="NAME")
    parser.add_argument("--seeds", type=int, default=200, help="number of seeds to search")
    parser.add_argument("--from", type=int, default=0, dest="first", help="first seed to search")
    parser.add_argument("--jobs", type=int, default=2, help="number of worker processes")
    parser.add_argument("--stored", action="store_true", help="run the stored scenarios instead")
    parser.add_argument("--shrink", action="store_true", help="shrink each scenario that is found")
    parser.add_argument("--store", action="store_true", help="store each scenario that is found")
    return parser


if __name__ == "__main__":
    sys.exit(main())
