"""Forwards the records that calls log to the caller, whose handlers then write them."""

from __future__ import annotations

import logging

from .frames import PLAIN_TYPES, FrameKind, LogSettings
from .pipe import Pipe


class RecordForwarder(logging.Handler):
    """The handler that stands for all of the caller's handlers on a worker.

    It is a handler of the root logger only if the caller has one there. Otherwise it is the handler
    of last resort, so that `logging.basicConfig` in a call has its effect, as in a forked worker.
    """

    def __init__(self, pipe: Pipe) -> None:
        super().__init__()
        self._pipe = pipe
        self._levels: dict[str, int] = {}

    def configure(self, settings: LogSettings) -> None:
        """Apply the levels that the caller has changed, and keep any others that calls have set."""
        levels, disabled_level, has_root_handler = settings
        for name in levels.keys() | self._levels.keys():
            if levels.get(name) != self._levels.get(name):
                logging.getLogger(name).setLevel(levels.get(name, logging.NOTSET))
        self._levels = levels
        logging.disable(disabled_level)
        logging.lastResort = self
        if has_root_handler:
            logging.root.addHandler(self)
        else:
            logging.root.removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """Send a record with its message and traceback as text, since objects may not pickle."""
        if self._pipe.is_inherited:  # A forked child cannot use the pipe.
            logging.StreamHandler().emit(record)
            return
        try:
            self.format(record)  # This fills in `message` and `exc_text`.
            fields = vars(record) | {"msg": record.message, "args": None, "exc_info": None}
            plain = {k: v if type(v) in PLAIN_TYPES else f"{v!s}" for k, v in fields.items()}
            self._pipe.send(FrameKind.RECORD, plain)
        except Exception:  # noqa: BLE001 (formatting runs the user's code)
            self.handleError(record)
