"""Tells the machine's passing errors from the faults of a shard's program or input."""

from __future__ import annotations

import errno

PASSING_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO, errno.EINTR)
"""The error numbers that say nothing about a file or a program, so that a later run may succeed."""


def raise_if_passing(error: BaseException | None) -> None:
    """Raise an error again if it is a passing one, which the worker reports as "store-failed"."""
    if isinstance(error, OSError) and error.errno in PASSING_ERRORS:
        raise error
