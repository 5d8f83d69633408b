"""The search for a scenario in which a mutant violates an invariant, and the store of those found.

Any module of this folder may register mutants. The folder `scenarios` holds a scenario for each.

The swarm must find each planted bug within 200 seeds. Without that check, a run with no failures
would be weak evidence. For a bug in a rare feature, only the seeds that have that feature count.
"""

import importlib
import itertools
import json
import multiprocessing
import os
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from sim.fuzz.generator import generate_scenario
from sim.fuzz.seed_run import SeedResult
from sim.fuzz.shrinker import Shrinker
from tests.mutants.registry import MUTANTS
from tests.stored_scenarios import StoredScenario

SCENARIOS = Path(__file__).with_name("scenarios")
"""The folder of the stored scenarios that catch the mutants."""

LAST_CATCHES = Path(__file__).with_name("last_catches.json")
"""The file with the seed of the swarm that last caught each mutant."""

STALE_MUTANT_ERRORS = ("TypeError", "AttributeError", "NameError")
"""Exceptions that mean that a mutant no longer fits the code it patches, not that it was caught."""

OTHER_SEEDS = 5
"""Number of further seeds with which a stored scenario runs, if its own seed misses a mutant.

Any change to the nodes shifts their timing, which can move a run just past the moment that matters.
"""

for _module in sorted(Path(__file__).parent.glob("*.py")):
    if not _module.stem.startswith(("_", "test_", "hunt")):
        importlib.import_module(f"tests.mutants.{_module.stem}")


@dataclass(frozen=True, slots=True)
class Catch:
    """The result of hunting one mutant. `by` is None if the mutant survived all `tried` runs."""

    mutant: str
    by: StoredScenario | None
    invariant: str
    tried: int


def hunt(name: str, seeds: range) -> Catch:
    """Run the swarm's scenario of each seed with the named mutant planted, until one fails.

    The seed that caught the mutant last time goes first, which usually saves all other runs. It is
    left out if the search does not begin at the first seed.

    Raises:
        AssertionError: If a newly found seed fails without the mutant too.
    """
    last = None if seeds.start else last_catches().get(name)
    chosen = MUTANTS[name].among.seeds(seeds.start, len(seeds))
    others = (seed for seed in chosen if seed != last)
    ordered = others if last is None else itertools.chain([last], others)
    drawn = (StoredScenario(generate_scenario(seed).scenario, seed) for seed in ordered)
    catch = _first_catch(name, drawn)
    if catch.by and catch.by.seed != last:
        violation = catch.by.run().details
        assert not violation, f"seed {catch.by.seed} also fails without {name}: {violation}"
    return catch


def last_catches() -> dict[str, int]:
    return json.loads(LAST_CATCHES.read_text(encoding="utf-8"))


def remember(name: str, seed: int) -> None:
    """Record that a seed of the swarm catches the named mutant, and forget removed mutants."""
    seeds = last_catches() | {name: seed}
    kept = {each: seeds[each] for each in sorted(seeds) if each in MUTANTS}
    written = LAST_CATCHES.with_suffix(".new")
    written.write_text(json.dumps(kept, indent=2) + "\n", encoding="utf-8")
    written.replace(LAST_CATCHES)  # Other processes read the file meanwhile.


def hunt_stored(name: str) -> Catch:
    """Run the scenario that is stored for the named mutant, with that mutant planted."""
    runs = (
        replace(stored, seed=stored.seed + more)
        for _, stored in stored_for(name)
        for more in range(OTHER_SEEDS + 1)
    )
    return _first_catch(name, runs)


def shrunk(catch: Catch) -> Catch:
    """Return a catch with the smallest scenario found that violates the same invariant."""
    mutant = MUTANTS[catch.mutant]
    if catch.by is None or mutant.order:
        return catch
    with mutant.plant():
        smallest = Shrinker(catch.by.scenario, catch.by.seed, catch.invariant).run()
    return replace(catch, by=replace(catch.by, scenario=smallest))


def store(catch: Catch, folder: Path = SCENARIOS) -> str:
    """Make a catch's scenario the stored one of its mutant, unless it also fails without it.

    Returns:
        The violation that occurs without the mutant, or "" if the scenario was stored.
    """
    name = catch.mutant
    assert catch.by is not None
    if violation := catch.by.run().details:
        return violation
    for path, stored in list(stored_for(name, folder)):
        if others := tuple(each for each in stored.catches if each != name):
            replace(stored, catches=others).write(path)
        else:
            path.unlink()
    scenario = msgspec.structs.replace(catch.by.scenario, name=name)
    StoredScenario(scenario, catch.by.seed, (name,)).write(folder / f"{name}.toml")
    return ""


def stored_for(name: str, folder: Path = SCENARIOS) -> Iterator[tuple[Path, StoredScenario]]:
    """Yield the scenario that is stored for the named mutant, with its path."""
    for path in sorted(folder.glob("*.toml")):
        if f"# Catches: {name}\n" in path.read_text():
            yield path, StoredScenario.from_file(path)


def _first_catch(name: str, runs: Iterable[StoredScenario]) -> Catch:
    mutant = MUTANTS[name]
    tried = 0
    for run in runs:
        tried += 1
        violation = _orders_differ(name, run) if mutant.order else _trial(name, run).violated
        crash = violation.partition(" in ")[0]
        assert crash not in STALE_MUTANT_ERRORS, (
            f"{name} does not fit the code any more: {violation}"
        )
        if violation:
            return Catch(name, run, violation, tried)
    return Catch(name, None, "", tried)


def _trial(name: str, run: StoredScenario) -> SeedResult:
    with MUTANTS[name].plant():
        return run.run()


def _orders_differ(name: str, run: StoredScenario) -> str:
    """Run a scenario under two values of PYTHONHASHSEED; return a violation if traces differ."""
    previous = os.environ.get("PYTHONHASHSEED")
    hashes = set()
    for number in (1, 2):
        os.environ["PYTHONHASHSEED"] = str(number)
        try:
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                hashes.add(pool.submit(_trial, name, run).result().trace_hash)
        finally:
            if previous is None:
                del os.environ["PYTHONHASHSEED"]
            else:
                os.environ["PYTHONHASHSEED"] = previous
    return "one seed gives one trace" if len(hashes) > 1 else ""
