"""Validates the rows of a store in a process that may have no node, such as that of a backup."""

from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import Any

from meshd.core.rows import DECLARED, RowKind
from meshd.node.row_checks import CheckedRows, Rows, separate_rows


def check_rows(rows: Rows) -> CheckedRows:
    """Return the rows that a starting node would use, and those that it would quarantine."""
    return separate_rows(rows, row_kinds())


@cache
def row_kinds() -> Mapping[str, RowKind[Any]]:
    """Return every kind of row that a node stores, by prefix."""
    import_module("meshd.node.node")  # It imports each machine, and so each declaration.
    import_module("meshd.scheduler.jobs.ledger")  # A driver keeps the ledger beside its node.
    return DECLARED
