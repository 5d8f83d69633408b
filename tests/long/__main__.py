"""Run what CI leaves out: extended tests, other versions of libraries, experiments and more seeds.

A step that has passed is skipped until the product's code or its dependencies change, so the same
command resumes a run after Ctrl-C or after a test was corrected.
"""

import argparse
import hashlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

from sim.experiment import open_scenario
from sim.fuzz.absences import ABSENCE_SEEDS
from sim.fuzz.cluster import CLUSTER_FIRST_SEED
from sim.fuzz.gpus import GPU_SEEDS
from sim.fuzz.packs import PACK_SEEDS
from sim.fuzz.servers import SERVER_SEEDS
from sim.scenario.files import bundled_scenarios
from tests.instants.instant_scenes import SCENARIOS as SWEPT_SCENARIOS
from tests.long.runner import Runner, Step
from tests.odd_peers.scene import TYPES as ALTERED_TYPES
from tests.scheduler.replication import raft_searches
from tests.user_data import isolate_user_data

ROOT = Path(__file__).parents[2]

PRODUCT = ("meshd", "protocols", "sim", "pyproject.toml", "requirements.lock")
"""The files and folders in which a change makes every step run again."""

SWARM_SEEDS = range(40, 140)
"""The seeds of the random scenarios. `tests/sim/test_fuzz.py` runs those below 40."""

CLUSTER_SEEDS = range(CLUSTER_FIRST_SEED, CLUSTER_FIRST_SEED + 100)
"""The seeds in which users compete for unequal nodes."""

SEEDS_PER_STEP = 20

ODD_PEER_STEPS = 6
"""Number of steps over which the types of altered messages are spread."""

LONGEST = ("experiment-false-deaths", "experiment-unattended-year")
"""The steps that start first, so that neither keeps one processor busy after all others."""

PYTEST = (sys.executable, "-m", "pytest", "-rfEs", "--durations", "5")


def all_steps(renews: bool) -> list[Step]:
    """Return every step, with those that need the processors for themselves last."""
    bounds = [
        Step(f"{end}-bounds", (sys.executable, "-m", f"tests.install.{end}_bounds"))
        for end in ("lower", "upper")
    ]
    steps = [*_extended_tests(), *bounds, *_random_scenarios(), *_experiments(renews)]
    for name in SWEPT_SCENARIOS:
        steps.append(Step(f"instants-{name}", (sys.executable, "-m", "tests.instants", name)))
    steps.append(Step("lasting-faults", (sys.executable, "-m", "tests.instants.lasting")))
    for name in raft_searches.LARGE:
        steps.append(Step(f"raft-{name}", (sys.executable, "-m", raft_searches.__name__, name)))
    return sorted(steps, key=lambda step: (step.alone, step.name not in LONGEST))


def _extended_tests() -> Iterator[Step]:
    """Yield a step for each folder of tests that has extended ones, and one for those run alone."""
    selection = ("-m", "extended and not alone")
    collect = (*PYTEST, *selection, "--collect-only")
    listing = subprocess.run(collect, cwd=ROOT, check=False, capture_output=True, text=True)
    if listing.returncode:
        sys.exit(f"The tests cannot be collected:\n{listing.stdout}{listing.stderr}")
    for folder in sorted(set(re.findall(r"^tests/(\w+)/", listing.stdout, re.MULTILINE))):
        yield Step(f"tests-{folder}", (*PYTEST, *selection, f"tests/{folder}"))
    yield Step("tests-alone", (*PYTEST, "-m", "alone"), alone=True)


def _experiments(renews: bool) -> Iterator[Step]:
    flags = ("--renew",) if renews else ()
    for name in bundled_scenarios():
        is_emulated = bool(open_scenario(name).scenario.programs)
        command = (sys.executable, "-m", "tests.experiments", *flags, name)
        yield Step(f"experiment-{name}", command, alone=is_emulated)


def _random_scenarios() -> Iterator[Step]:
    for first in (*SWARM_SEEDS[::SEEDS_PER_STEP], *CLUSTER_SEEDS[::SEEDS_PER_STEP]):
        seeds = ("--first-seed", str(first), "--seeds", str(SEEDS_PER_STEP), "--processes", "1")
        yield Step(f"swarm-{first}", (sys.executable, "-m", "sim.cli", "swarm", *seeds))
    unattended = ("swarm", "--unattended", "--seeds", "500", "--processes", "1")
    yield Step("swarm-unattended", (sys.executable, "-m", "sim.cli", *unattended))
    chains = ("swarm", "--chains", "--seeds", "500", "--processes", "1")
    yield Step("swarm-chains", (sys.executable, "-m", "sim.cli", *chains))
    absent = ("swarm", "--first-seed", str(ABSENCE_SEEDS.start), "--processes", "1")
    yield Step("swarm-absences", (sys.executable, "-m", "sim.cli", *absent, "--seeds", "200"))
    gpus = ("swarm", "--first-seed", str(GPU_SEEDS.start), "--processes", "1")
    yield Step("swarm-gpus", (sys.executable, "-m", "sim.cli", *gpus, "--seeds", "200"))
    servers = ("swarm", "--first-seed", str(SERVER_SEEDS.start), "--processes", "1")
    yield Step("swarm-servers", (sys.executable, "-m", "sim.cli", *servers, "--seeds", "200"))
    packs = ("swarm", "--first-seed", str(PACK_SEEDS.start), "--processes", "1")
    yield Step("swarm-packs", (sys.executable, "-m", "sim.cli", *packs, "--seeds", "100"))
    names = [kind.__name__ for kind in ALTERED_TYPES]
    for part in range(ODD_PEER_STEPS):
        only = ("--only", *names[part::ODD_PEER_STEPS])
        yield Step(f"odd-peers-{part + 1}", (sys.executable, "-m", "tests.odd_peers", "1", *only))
    parity = "tests/parity/test_parity.py::test_heap_and_full_drivers_decide_alike"
    yield Step("parity", ("env", "MESHD_PARITY_SEEDS=50", *PYTEST, parity))


def fingerprint(root: Path) -> str:
    """Return a hash of the product's files, including changes that are not committed."""
    command = ("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *PRODUCT)
    names = subprocess.run(command, cwd=root, check=True, capture_output=True, text=True).stdout
    digest = hashlib.sha256()
    for name in sorted(names.split("\0")):
        if (root / name).is_file():
            digest.update(f"{name}\0".encode() + (root / name).read_bytes())
    return digest.hexdigest()[:12]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.long", description=__doc__)
    parser.add_argument("patterns", nargs="*", metavar="STEP", help="a name, such as 'swarm-*'")
    parser.add_argument("--list", action="store_true", help="list the steps, and run none")
    parser.add_argument("--again", action="store_true", help="forget which steps have passed")
    parser.add_argument("--renew", action="store_true", help="replace the stored trace hashes")
    options = parser.parse_args()
    steps = all_steps(options.renew)
    for pattern in options.patterns:
        if not any(fnmatch(step.name, pattern) for step in steps):
            parser.error(f"no step is called {pattern}; --list shows their names")
    steps = [s for s in steps if any(fnmatch(s.name, each) for each in options.patterns or ["*"])]
    folder = ROOT / "build" / "long" / fingerprint(ROOT)
    if options.again:
        shutil.rmtree(folder, ignore_errors=True)
    say = partial(print, flush=True)
    runner = Runner(folder, say)
    if options.list:
        for step in steps:
            say(f"{step.name}: {'passed' if runner.has_passed(step) else 'to do'}")
        return 0
    passed = sum(map(runner.has_passed, steps))
    say(f"{passed} of {len(steps)} steps have already passed on this code. Logs are in {folder}.")
    began = time.monotonic()
    try:
        failed = runner.run(steps)
    except KeyboardInterrupt:
        say("Interrupted. The same command resumes the run.")
        return 130
    for step in failed:
        say(f"FAILED: {step.name}, see {runner.log_of(step)}")
    minutes = (time.monotonic() - began) / 60
    say(
        f"{len(steps) - len(failed)} of {len(steps)} steps passed. This run took {minutes:.0f} min."
    )
    return 1 if failed else 0


if __name__ == "__main__":
    isolate_user_data()
    sys.exit(main())
