"""Holds the results that replace the futures among a call's arguments."""

from typing import Any

RESULTS: list[Any] = []
"""The results for the call that is being loaded. Its pickle names this list, and indexes it."""
