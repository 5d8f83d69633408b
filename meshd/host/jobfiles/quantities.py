"""Converts the durations and sizes of a job file, such as "2h" and "2G", into plain numbers.

The end of a key names its unit. Nodes receive only the numbers, so every release can run the job.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from meshd.base.intake.key_faults import dotted, fields_of
from meshd.base.units import key_parser
from meshd.host.jobfiles.schema import Job, Stage
from protocols.errors import InputError
from protocols.faults import KeyFault, KeyPath
from protocols.jobspec import Limits


def with_plain_numbers(data: Any) -> tuple[Any, list[KeyFault]]:
    """Return a copy of a job's data with numbers for all texts with units, and the faults.

    A text that cannot be read stays in the data, and has a fault.
    """
    faults: list[KeyFault] = []
    return _table(data, Job, (), faults), faults


def _table(data: Any, record: type[msgspec.Struct], place: KeyPath, faults: list[KeyFault]) -> Any:
    if not isinstance(data, dict):
        return data
    table = dict(data)
    for key in filter(fields_of(record).__contains__, data):
        value = data[key]
        here = (*place, key)
        parse = key_parser(key)
        if key == "limits":
            table[key] = _table(value, Limits, here, faults)
        elif key == "stages" and isinstance(value, dict):
            table[key] = {name: _table(value[name], Stage, (*here, name), faults) for name in value}
        elif parse and isinstance(value, list | tuple):
            table[key] = [_number(each, parse, (*here, n), faults) for n, each in enumerate(value)]
        elif parse:
            table[key] = _number(value, parse, here, faults)
    return table


def _number(
    value: Any, parse: Callable[[str], float], place: KeyPath, faults: list[KeyFault]
) -> Any:
    """Parse a text with a unit. Validation has its own advice for a number in quotes."""
    if not isinstance(value, str) or value.replace(".", "").isdigit():
        return value
    try:
        return parse(value)
    except InputError as error:
        faults.append(KeyFault(place, f"{dotted(place)}: {error.message}"))
        return value
