"""Try one fault at each node and at every instant of small scenarios, and check each ending.

Example: python -m tests.instants chain --fault cut --stride 7

A scene has one fault at one node: a cut or a pause of 25 s, a crash or a wiped disk with a restart
after 1 s, or the node's destruction. There are scenes for each instant at which that node acts on
the work or finishes a commit. Events within 0.1 ms count as one instant. A scene ends when no node
has work left. It must then pass all invariants and the check of its history, without any waiver
unless a disk was lost. A durable job must have completed or been cancelled on request, and an
output must have exactly its number of copies.

Random faults seldom hit the few milliseconds between two messages, which is why this sweep exists.
`make long ARGS='instants-*'` runs it on every file of `scenarios`, with one seed each. It tries
neither two faults nor torn commits, and does not see what expires after the work has ended.
"""

import argparse
import importlib
import sys
import time
from collections import defaultdict
from contextlib import nullcontext
from functools import partial

from tests.instants.instant_scenes import FAULTS, SCENARIOS, Scene, scenes_of
from tests.mutants.registry import MUTANTS

COMMAND = "python -m tests.instants"

PROGRESS_S = 10
"""Time between two lines of progress."""

say = partial(print, flush=True)


def sweep(name: str, scenes: list[Scene]) -> list[Scene]:
    """Run the scenes of a scenario, print progress and outcomes, and return those that fail."""
    began_s = time.process_time()
    reported_s = time.monotonic()
    outcomes: defaultdict[str, list[Scene]] = defaultdict(list)
    failed: list[Scene] = []
    for count, scene in enumerate(scenes, 1):
        try:
            outcome = scene.run()
        except Exception as error:  # noqa: BLE001 - any exception in a node is a finding
            outcome = f"FAILED, {type(error).__name__}: {str(error).partition(':')[0]}"
            failed.append(scene)
            say(f"{scene} {outcome}")
        outcomes[outcome].append(scene)
        if time.monotonic() - reported_s >= PROGRESS_S:
            reported_s = time.monotonic()
            say(f"{name}: {count} of {len(scenes)} scenes, {len(failed)} failed")
    cpu_s = time.process_time() - began_s
    say(f"{name}: {len(scenes)} scenes in {cpu_s:.0f} CPU s, {len(failed)} failed")
    for outcome, found in sorted(outcomes.items(), key=lambda item: -len(item[1])):
        faults = ", ".join(sorted({scene.fault for scene in found}))
        say(f"{len(found):6}  {outcome} [{faults}], such as {found[-1]}")
    return failed


def parse_options(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("scenarios", nargs="*", help=f"of {', '.join(SCENARIOS)}; all by default")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="try only this fault")
    parser.add_argument("--stride", type=int, default=1, metavar="N", help="run each Nth scene")
    parser.add_argument("--list", action="store_true", help="list the scenes, and run none")
    parser.add_argument("--scene", help="run one scene, such as chain:cut:b:6.05")
    parser.add_argument("--plant", metavar="BUG", help="plant a bug of tests/mutants first")
    options = parser.parse_args(arguments)
    for name in sorted(set(options.scenarios) - set(SCENARIOS)):
        parser.error(f"{name!r} is not one of {', '.join(SCENARIOS)}")
    if options.plant is not None:
        importlib.import_module("tests.mutants.hunt")  # It registers all bugs, which takes seconds.
        if options.plant not in MUTANTS:
            parser.error(f"no bug in tests/mutants is called {options.plant!r}")
    if options.stride < 1:
        parser.error("--stride must be at least 1")
    if options.scene is not None:
        if options.scenarios or options.fault or options.list or options.stride > 1:
            parser.error("--scene can be combined only with --plant")
        try:
            options.scene = Scene.from_name(options.scene)
        except ValueError as error:
            parser.error(f"--scene: {error}")
    return options


def main(arguments: list[str] | None = None) -> int:
    options = parse_options(arguments)
    failed: list[Scene] = []
    with MUTANTS[options.plant].plant() if options.plant else nullcontext():
        if options.scene:
            say(options.scene.run())
            return 0
        for name in options.scenarios or SCENARIOS:
            scenes = [each for each in scenes_of(name) if each.fault in (options.fault or FAULTS)]
            if options.list:
                say(*scenes[:: options.stride], sep="\n")
            else:
                failed += sweep(name, scenes[:: options.stride])
    if failed:
        plant = f" --plant {options.plant}" if options.plant else ""
        say(f"To see why a scene fails, run: {COMMAND} --scene {failed[0]}{plant}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
