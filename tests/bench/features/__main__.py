"""Measures some groups of features, or those of another checkout."""

import argparse
from pathlib import Path

from rich.console import Console

from tests.bench.features import GROUPS, show
from tests.bench.measure import ROOT, hardware
from tests.user_data import isolate_user_data


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.features", description=__doc__)
    parser.add_argument("groups", nargs="*", metavar="GROUP", help=f"Any of: {', '.join(GROUPS)}.")
    parser.add_argument("--tree", type=Path, default=ROOT, help="The checkout to measure.")
    arguments = parser.parse_args()
    if unknown := [group for group in arguments.groups if group not in GROUPS]:
        parser.error(f"unknown group {unknown[0]}; choose from {', '.join(GROUPS)}")
    if not (arguments.tree / "meshd" / "__init__.py").is_file():
        parser.error(f"{arguments.tree} has no package meshd; give the root of a checkout")
    console = Console(width=165)
    console.print(f"On {hardware()}\n", highlight=False)
    show(console, arguments.groups or GROUPS, arguments.tree.resolve())


if __name__ == "__main__":
    isolate_user_data()
    main()
