"""Deliver every altered message that decodes, each in a simulated mesh of its own.

For example, `python -m tests.odd_peers 1 --only ShardRow JobEnd` alters two types under seed 1.
"""

import argparse
import sys
import traceback

from tests.odd_peers.scene import TYPES, Sample, altered, samples, trial


def count_failures(sample: Sample, seed: int) -> int:
    """Run the trials of one type of message, print each that fails, and return their number."""
    taken, refused = altered(sample, seed)
    trials = [(what, [data]) for data, what in taken.items()]
    trials.append((f"all refused alterations of {sample.kind.__name__}", list(refused)))
    failures = 0
    for what, messages in trials:
        try:
            trial(sample, messages, seed)
        except Exception:  # noqa: BLE001 - any error that ends a node is a finding
            failures += 1
            sys.stdout.write(f"FAILED with seed {seed}: {what}\n{traceback.format_exc()}")
    counts = f"{len(taken)} taken, {len(refused)} refused, {failures} failed"
    sys.stdout.write(f"{sample.kind.__name__}: {counts}\n")
    sys.stdout.flush()
    return failures


def main() -> int:
    names = [kind.__name__ for kind in TYPES]
    parser = argparse.ArgumentParser(prog="python -m tests.odd_peers", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, default=[1], metavar="SEED")
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="TYPE")
    options = parser.parse_args()
    failures = sum(
        count_failures(sample, seed)
        for seed in options.seeds
        for kind, sample in samples(seed).items()
        if kind.__name__ in options.only
    )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
