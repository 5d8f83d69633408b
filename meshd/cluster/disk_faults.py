"""The words for each fault that keeps a node from committing rows to its disk.

Clients import this module, so it imports nothing of the node.
"""

from typing import NamedTuple


class DiskFaultWords(NamedTuple):
    """Two clauses that describe a fault of a disk to people."""

    symptom: str
    remedy: str


DISK_FAULTS = {
    "disk-full": DiskFaultWords("the disk is full", "free some space there"),
    "store-locked": DiskFaultWords("another program has locked the database", "stop that program"),
    "store-stalled": DiskFaultWords("the disk does not finish its writes", "check the disk"),
    "store-unavailable": DiskFaultWords("the database cannot be used for now", "see the log"),
}
"""The words for each code of `StoreChanged`."""
