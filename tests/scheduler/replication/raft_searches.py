"""Search all states of a Raft group within named bounds, and print the shortest path to a breach.

CI runs the small searches as tests, and `make long` runs the large ones with this command.

Between them, the searches cover lost, repeated and late messages, restarts, one wiped disk,
learners, joint consensus, states in several parts, a register with slow blobs and sealed parts,
a handover, and sleep.
"""

import argparse
import gc
import sys
from contextlib import nullcontext
from dataclasses import replace

from tests.scheduler.replication.raft_bugs import BUGS
from tests.scheduler.replication.raft_member import SEALED_KEY
from tests.scheduler.replication.raft_model import Bounds, RaftModel

FORMED = (("abc", "timer"), ("abc", "timer"))
"""An opening after which a, b and c know that all of them hold the job."""

ASLEEP = (*FORMED, ("abc", "timer"))
"""An opening after which b and c sleep, if the bounds allow sleep."""

INVITED = (*FORMED, ("abcde", "invite de"), ("abcde", "timer"))
"""An opening after which the learners d and e are ready for their promotion."""

REPLACED = (
    *FORMED,
    ("bc", "timer"),
    ("bcd", "invite d"),
    ("bcd", "members bcd"),
    ("bd", "propose result"),
)
"""An opening in which b takes over, replaces a by d, and commits a row that c misses."""

SEALED = (*FORMED, ("a", f"propose {SEALED_KEY}"))
"""An opening in which a writes the register with a sealed part, which nobody has received yet."""

SMALL = {
    "wipe": Bounds(wipes=1, candidates="b", faulty="c"),
    "leader-wipe": Bounds(wipes=1, versions=2, faulty="a"),
    "restart": Bounds(opening=FORMED, restarts=1, versions=2, faulty="a"),
    "late": Bounds(opening=FORMED, late=1, wipes=1, versions=2, faulty="c", candidates="b"),
    "parts": Bounds(
        opening=FORMED, has_parts=True, keys=("end",), restarts=1, versions=2, candidates="b"
    ),
    "promotion": Bounds(
        founders="",
        opening=(("abc", "invite bc"), ("a", "members abc")),
        wipes=1,
        faulty="c",
        candidates="b",
    ),
    "learner": Bounds(
        nodes="abcd",
        opening=REPLACED,
        memberships=("abd",),
        keys=(),
        wipes=1,
        terms=3,
        versions=6,
        faulty="d",
        candidates="c",
    ),
    "joint": Bounds(
        nodes="abcde",
        opening=(*INVITED, ("a", "members ade"), ("a", "propose result")),
        versions=5,
        candidates="b",
    ),
    "register": Bounds(
        opening=(*FORMED, ("a", "propose register")),
        keys=("register",),
        versions=3,
        faulty="c",
        candidates="b",
    ),
    "sealed": Bounds(opening=SEALED, keys=(SEALED_KEY,), faulty="", candidates="b"),
    "inherited": Bounds(opening=SEALED, keys=(), has_parts=True, faulty="", candidates="b"),
    "handover": Bounds(opening=FORMED, resigning="a", versions=2),
    "sleep": Bounds(opening=ASLEEP, sleeps=True, versions=2, faulty="", candidates="b"),
}
"""The searches that take a few seconds at most, by name."""

LARGE = {
    "any-wipe": Bounds(wipes=1),
    "restart-and-wipe": Bounds(wipes=1, restarts=1, versions=2, candidates="b"),
    "restarted-founders": replace(
        SMALL["wipe"], opening=(("b", "restart"), ("c", "restart")), restarts=2, versions=4
    ),
    "late-from-start": replace(SMALL["late"], opening=()),
    "late-parts": replace(SMALL["parts"], late=1, faulty="a"),
    "first-learners": replace(SMALL["promotion"], opening=(), memberships=("abc",)),
    "joint-wipe": replace(SMALL["joint"], wipes=1, faulty="c"),
    "register-inherited": replace(SMALL["register"], versions=4),
    "register-wipe": replace(SMALL["register"], wipes=1),
    "register-restart": replace(SMALL["register"], restarts=1, faulty="ab"),
    "register-late": replace(SMALL["register"], late=1, faulty=""),
    "sleep-wipe": replace(SMALL["sleep"], wipes=1, faulty="c"),
    "sleep-late": replace(SMALL["sleep"], late=1),
    "sealed-turns": replace(SMALL["sealed"], keys=("register",), versions=4),
    "sealed-wipe": replace(SMALL["sealed"], wipes=1, faulty="c"),
    "sealed-restart": replace(SMALL["sealed"], restarts=1, faulty="ab"),
}
"""The searches of `make long`, by name."""


def main() -> int:
    searches = SMALL | LARGE
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=searches, help="the bounds of the search")
    parser.add_argument("--bug", choices=BUGS, help="plant this bug first")
    options = parser.parse_args()
    gc.disable()  # Every state stays in use, so a collection would only cost time.
    with BUGS[options.bug]() if options.bug else nullcontext():
        result = RaftModel(searches[options.name]).search()
    sys.stdout.write(f"{searches[options.name]}\n{result}\n")
    return 1 if result.breach else 0


if __name__ == "__main__":
    sys.exit(main())
