"""Real daemons for minutes or hours: `python -m tests.soak` (and `make soak`).

Five trials. `churn`: daemons under a sky that moves 60 times as fast are killed, stopped and
started again while letters cross; afterwards memory and tasks are those of the beginning. `cycles`:
two daemons link and unlink a thousand times, and use no more than before. `kills`: three processes
are killed with SIGKILL at random while letters and blobs are accepted. What was acknowledged must
be there in the end. `hosts`: six daemons in network namespaces suffer partitions, kills and a lost
disk, and the history of their clients is checked; it needs root on Linux. `shards`, on request: one
job of many shards runs through 72 daemons. Exits with 1 when a promise was broken, and then keeps
that trial's folder.
"""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from rich.console import Console

from tests.namespaces.network import unavailable_reason
from tests.soak.churn import churn
from tests.soak.cycles import cycles
from tests.soak.hosts import hosts
from tests.soak.kills import kills
from tests.soak.shards import shards
from tests.user_data import isolate_user_data

TRIALS = ("churn", "cycles", "kills", "hosts", "shards")
USUAL = TRIALS[:4]


def main() -> None:
    """Run the trials of the command line, and print their figures."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument(
        "trials", nargs="*", metavar="TRIAL", help=f"{', '.join(TRIALS)}; the first four if none"
    )
    parser.add_argument("--minutes", type=float, default=30.0, help="of churn and of hosts [30]")
    parser.add_argument("--speed", type=float, default=60.0, help="of the sky in churn [60]")
    parser.add_argument("--cycles", type=int, default=1_000, help="in cycles [1000]")
    parser.add_argument("--kills", type=int, default=200, help="in kills [200]")
    parser.add_argument("--shards", type=int, default=100, help="in shards [100]")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if unknown := [trial for trial in options.trials if trial not in TRIALS]:
        parser.error(f"no trial is called {unknown[0]}; there are {', '.join(TRIALS)}")
    if not options.minutes > 0:
        parser.error("--minutes must be above 0")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # These clean up as Ctrl-C does.
    console = Console(width=120, highlight=False, markup=False)
    try:
        passed = [_passes(trial, options, console) for trial in options.trials or USUAL]
    except KeyboardInterrupt:
        sys.exit(130)
    sys.exit(not all(passed))


def _passes(trial: str, options: argparse.Namespace, console: Console) -> bool:
    """Run one trial and print its report. Its folder is kept unless it passes."""
    if trial == "hosts" and (reason := unavailable_reason()):
        console.print(f"hosts: SKIPPED, nothing was checked: {reason}")
        return True
    folder = Path(tempfile.mkdtemp(prefix="ms-"))
    seconds = options.minutes * 60
    run = {
        "churn": lambda: churn(seconds, options.speed, options.seed, folder),
        "cycles": lambda: cycles(options.cycles, folder),
        "kills": lambda: kills(options.kills, options.seed, folder),
        "hosts": lambda: hosts(seconds, options.seed, folder),
        "shards": lambda: shards(options.shards, folder, console.print),
    }
    has_passed = False
    try:
        report = run[trial]()
        console.print(f"{trial}: {report.summary()}")
        broken = report.broken()
        for line in broken:
            console.print(f"  BROKEN: {line}")
        has_passed = not broken
    finally:
        if has_passed:
            shutil.rmtree(folder, ignore_errors=True)
        else:
            console.print(f"  The files of {trial} are kept in {folder}.")
    return has_passed


if __name__ == "__main__":
    isolate_user_data()
    main()
