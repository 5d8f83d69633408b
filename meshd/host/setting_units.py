"""Checks the durations among a daemon's settings, and turns its sizes and rates into numbers."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from meshd.base.intake.documents import ParsedDocument
from meshd.base.units import (
    MONTH,
    is_duration,
    parse_duration,
    parse_mebibytes,
    rate_as_number,
    rate_key_unit,
    spell_duration,
)
from meshd.host.adapters.user_files import warn_once
from protocols.errors import InputError
from protocols.faults import KeyFault
from protocols.types import HOUR, MINUTE

RETENTION_MAX_NS = 36_500 * 24 * HOUR
"""Largest accepted value of the settings `files_max_age` and `results_max_age`."""

AGES = ("files_max_age", "results_max_age")
"""The settings that give the age at which data is deleted."""


def respell_units(document: ParsedDocument, *, is_stored: bool) -> list[KeyFault]:
    """Rewrite the durations, sizes and rates of a document in place, and return their faults.

    Args:
        is_stored: Whether the settings come from config.toml or the environment. Nobody may be
            present to correct those, so an ambiguous duration gets a warning instead of a fault.
    """
    faults = []
    data = document.data
    for key, value in data.items():
        respell = partial(_duration, document, key, is_stored)
        try:
            if key == "link" and isinstance(value, list | tuple):
                data[key] = [_link_rule(rule, respell) for rule in value]
            elif not isinstance(value, str):
                continue
            elif key in (*AGES, "pass_tolerance"):
                data[key] = respell(value)
            elif key.endswith("_mb"):
                data[key] = _mebibytes(value)
            else:
                data[key] = rate_as_number(value, rate_key_unit(key))
        except InputError as error:
            faults.append(KeyFault((key,), f"{key}: {error.message}"))
    return faults


def _duration(document: ParsedDocument, key: str, is_stored: bool, text: str) -> str:
    """Check a duration. A stored ambiguous age counts months, because deletion is final."""
    try:
        if is_duration(text):
            parse_duration(text)
    except InputError as error:
        if not is_stored:
            raise
        length_ns = parse_duration(text, MONTH if key in AGES else MINUTE)
        taken = spell_duration(min(length_ns, RETENTION_MAX_NS))
        reason = ", so that nothing is deleted early" if key in AGES else ""
        message = f"{key}: {error.message}; until then it counts as {taken}{reason}"
        warn_once(document.located(document.line(key), message))
        return taken
    return text


def _link_rule(rule: Any, respell: Callable[[str], str]) -> Any:
    """Respell a rule such as `acquisition=15s` or `isl_rate_bps=2Mb/s`."""
    name, _, value = str(rule).partition("=")
    if unit_bps := rate_key_unit(name.strip()):
        return f"{name}={rate_as_number(value, unit_bps)}"
    if not is_duration(value):
        return rule
    from meshd.orbits.contacts.link_policy import LinkPolicy  # imports NumPy

    takes_duration = f"{name.strip()}_ns" in LinkPolicy.__annotations__
    return f"{name}={respell(value)}" if takes_duration else rule


def _mebibytes(text: str) -> int | str:
    """Return a size in MiB. Any other text, such as `1e3` or `null`, is left to validation."""
    with suppress(ValueError):
        return int(text)
    has_unit = text.strip()[-1:].isalpha() and text.lower() != "null"
    return parse_mebibytes(text) if has_unit else text
