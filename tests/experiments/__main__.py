"""python -m tests.experiments [--renew] [NAME...]: whether the bundled experiments do as they say.

With --renew the stored trace hashes are replaced, for a change that is meant to alter them. An
experiment without a stored hash does not get one.
"""

import sys
import time

from sim.scenario.files import bundled_scenarios
from tests.experiments.expectations import skip_reason, unmet


def main(words: list[str]) -> int:
    """All of them, without names. Exit 1 when one does not."""
    missed, names = 0, [word for word in words if word != "--renew"]
    for name in names or bundled_scenarios():
        if reason := skip_reason(name):
            sys.stdout.write(f"{name}: skipped, because {reason}\n")
            continue
        began = time.process_time()
        found = unmet(name, renews="--renew" in words)
        missed += bool(found)
        said = "; ".join(found) or "as it says"
        sys.stdout.write(f"{name}: {said} ({time.process_time() - began:.0f} s of CPU)\n")
        sys.stdout.flush()
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
