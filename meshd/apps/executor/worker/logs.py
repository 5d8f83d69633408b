"""Forwards the records that calls log to the caller, whose handlers then write them."""

import logging
from typing import Any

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
        self._waiting: dict[str, int] = {}
        """The caller's levels for loggers that do not exist here yet."""

    def configure(self, settings: LogSettings) -> None:
        """Apply the levels that the caller has changed, and keep any others that calls have set."""
        levels, disabled_level, has_root_handler = settings
        manager: Any = logging.root.manager
        manager.getLogger = self._get_logger
        for name in levels.keys() | self._levels.keys():
            if levels.get(name) != self._levels.get(name):
                level = levels.get(name, logging.NOTSET)
                if name == logging.root.name or name in manager.loggerDict:
                    logging.getLogger(name).setLevel(level)
                else:
                    self._waiting[name] = level
        self._levels = levels
        logging.disable(disabled_level)
        logging.lastResort = self
        if has_root_handler:
            logging.root.addHandler(self)
        else:
            logging.root.removeHandler(self)

    def _get_logger(self, name: str) -> logging.Logger:
        """Return a logger, and give it and its ancestors the levels that have waited for them.

        A logger must not be created sooner, because a library such as Astropy chooses its class.
        """
        logger = logging.Manager.getLogger(logging.root.manager, name)
        while name and self._waiting:
            if (level := self._waiting.pop(name, None)) is not None:
                logging.Manager.getLogger(logging.root.manager, name).setLevel(level)
            name = name.rpartition(".")[0]
        return logger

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
