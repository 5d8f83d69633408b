"""Tests that the caller's log levels do not disturb the loggers that libraries create."""

import subprocess
import sys

from tests.patience import HUNG_S

WORKER = """
import logging
from meshd.apps.executor.worker.logs import RecordForwarder

class LibraryLogger(logging.Logger):
    pass

RecordForwarder(None).configure(({"root": 30, "library": 20, "parent": 10}, 0, False))
logging.setLoggerClass(LibraryLogger)
library = logging.getLogger("library")
print(type(library).__name__, library.level, logging.getLogger("parent.child").getEffectiveLevel())
"""
"""A worker that gets the caller's levels, and then creates a logger in the way of Astropy."""


def test_logger_has_the_class_of_its_library_and_the_level_of_the_caller() -> None:
    output = subprocess.check_output([sys.executable, "-c", WORKER], text=True, timeout=HUNG_S)
    assert output.split() == ["LibraryLogger", "20", "10"]
