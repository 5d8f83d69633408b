"""Tells the machine's passing errors from the faults of a shard's program or input."""

import errno

from meshd.core.shortage import MEMORY_SHORTAGE, TASK_SHORTAGE, Shortage

PASSING_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO, errno.EINTR, errno.EAGAIN)
"""The error numbers that say nothing about a file or a program, so that a later run may succeed."""


_SHORTAGES: dict[int | None, str] = {errno.ENOMEM: MEMORY_SHORTAGE, errno.EAGAIN: TASK_SHORTAGE}
"""The shortage that each error number of fork(2) stands for."""


def shortage_in(error: BaseException) -> Shortage | None:
    """Return the shortage for which a process or a thread could not start, or None."""
    if isinstance(error, RuntimeError) and "can't start new thread" in str(error):
        return Shortage(TASK_SHORTAGE)
    code = _SHORTAGES.get(error.errno) if isinstance(error, OSError) else None
    return Shortage(code) if code else None


def raise_if_passing(error: BaseException | None) -> None:
    """Raise a `Shortage`, or another passing error, which the worker reports as "store-failed"."""
    if error is not None and (shortage := shortage_in(error)):
        raise shortage from error
    if isinstance(error, OSError) and error.errno in PASSING_ERRORS:
        raise error
