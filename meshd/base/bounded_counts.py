"""Counts by label with bounded cardinality, for Prometheus counters."""

from collections import Counter

OVERFLOW_LABEL = "(other)"
"""The label of the series that counts everything without a series of its own."""


class BoundedCounts(Counter[str]):
    """A `Counter` in which `counts[label] += n` adds to `OVERFLOW_LABEL` once it has no room.

    No label is evicted, because Prometheus would take its return for a counter reset.

    Args:
        labels_max: The number of labels that get their own count, in the order of their arrival.
    """

    def __init__(self, labels_max: int) -> None:
        super().__init__()
        self._labels_max = labels_max

    def __setitem__(self, label: str, count: int) -> None:
        if label in self or len(self) < self._labels_max:
            super().__setitem__(label, count)
        else:
            super().__setitem__(OVERFLOW_LABEL, self[OVERFLOW_LABEL] + count)
