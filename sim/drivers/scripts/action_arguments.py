"""Conversion of the arguments of a script's `do` to a checked action of the timeline."""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from functools import cache
from numbers import Real
from pathlib import PurePath
from typing import Any

import msgspec
import numpy as np

from meshd.base.names import did_you_mean
from protocols.types import Instant
from sim.scenario.actions import ACTIONS, Action, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.files import action_from_mapping
from sim.scenario.size_limits import check_job_size
from sim.scenario.times import TIME_KEYS, from_numpy, time_text


def entry_of(
    action: str | Mapping[str, Any] | Action, keys: Mapping[str, Any], start: Instant
) -> dict[str, Any]:
    """Return the arguments of `do` as an entry of a timeline, with the keys of a scenario file."""
    if isinstance(action, msgspec.Struct):
        given = msgspec.structs.asdict(action) | {"do": action.__struct_config__.tag}
        given = {key: value for key, value in given.items() if value is not msgspec.UNSET}
        del given["at"]
    else:
        given = dict(action) if isinstance(action, Mapping) else {"do": action}
    word = given.pop("do", None)
    if not isinstance(word, str) or word not in ACTIONS:
        hint = did_you_mean(str(word), ACTIONS) or '; write, for example, do("kill", nodes="a")'
        raise ScenarioError(f"no action is called {word!r}{hint}")
    kind = ACTIONS[word]
    in_file = dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    in_script = {key: field for field, key in in_file.items()}
    entry = {"do": str(word)}
    value: Any
    for key, value in (*given.items(), *keys.items()):
        field = in_script.get(str(key).removesuffix("_"), key)
        if field not in in_file:
            what = {"submit": "a job", "standing": "a standing job"}.get(word, f"`{word}`")
            hint = did_you_mean(str(key), in_file) or f"; it has {', '.join(in_file)}"
            raise ScenarioError(f"{what} has no {key!r}{hint}")
        if in_file[field] in entry:
            raise ScenarioError(f"cannot {word}: `{in_file[field]}` is given twice")
        is_time = field in TIME_KEYS and isinstance(from_numpy(value), Real | timedelta | datetime)
        needs_text = is_time and field != "at"  # `_time_of` checks that key.
        entry[in_file[field]] = time_text(field, value, start) if needs_text else plain_value(value)
    return {key: value for key, value in entry.items() if value is not None}


def checked_action(entry: dict[str, Any], *, is_bounded: bool) -> Action:
    """Create an action, and check its values as those of a scenario's file are checked.

    Args:
        is_bounded: If false, a job may have as many shards and stages as a daemon accepts, which
            is more than in a file, and 0 or 1 as a flag.
    """
    limits = {} if is_bounded else _size_limits()
    large = {k: entry[k] for k in limits if type(entry.get(k)) is int and entry[k] > limits[k]}
    flags = () if is_bounded else ("gather", "varying")
    entry = entry | {key: bool(entry[key]) for key in flags if entry.get(key) in (0, 1)}
    try:
        action = action_from_mapping(entry | {key: limits[key] for key in large})
        action = msgspec.structs.replace(action, **large)
        if isinstance(action, Submit):
            check_job_size(action)
    except ScenarioError as error:
        raise ScenarioError(f"cannot {entry['do']}: {error.message}") from None
    return action


@cache
def _size_limits() -> dict[str, int]:
    """Return a file's upper bound for each count of a job that `submit` lets a script exceed."""
    keys = msgspec.json.schema(Submit)["$defs"]["Submit"]["properties"]
    return {key: keys[key]["maximum"] for key in ("shards", "stages")}


def plain_value(value: Any) -> Any:
    """Convert NumPy's values, paths and collections, which scripts compute, to those of a file."""
    if isinstance(value, np.generic | np.ndarray):
        return from_numpy(value)
    if isinstance(value, str | PurePath):
        return str(value)
    if isinstance(value, Iterable) and not isinstance(value, Mapping | bytes):
        return list(
            map(plain_value, sorted(value) if isinstance(value, set | frozenset) else value)
        )
    return value
