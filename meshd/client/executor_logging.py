"""The caller's side of logging in calls: its settings go to workers, and their records return."""

import logging
from typing import Any

from meshd.apps.executor.worker.frames import LogSettings

_LEVELS_KEY = object()
"""The key of the loggers' levels in the root logger's cache."""


def log_settings() -> LogSettings:
    """Return what a worker must know in order to create the records that this process would.

    This runs for every batch. The levels are therefore kept in the root logger's own cache, which
    `logging` clears whenever any level changes.
    """
    root = logging.root
    cache: dict[object, Any] = getattr(root, "_cache", {})
    levels = cache.get(_LEVELS_KEY)
    if levels is None:
        loggers = [root, *root.manager.loggerDict.values()]
        levels = {x.name: x.level for x in loggers if isinstance(x, logging.Logger) and x.level}
        levels[root.name] = root.level
        cache[_LEVELS_KEY] = levels
    return levels, root.manager.disable, bool(root.handlers)


def handle_record(fields: dict[str, Any], node: str) -> None:
    """Pass a worker's record to this process's filters and handlers, with its node's name."""
    record = logging.makeLogRecord({"node": node} | fields)
    try:
        logging.getLogger(record.name).handle(record)
    except Exception:  # noqa: BLE001 (a faulty filter or handler must not cost the worker)
        logging.Handler().handleError(record)
