"""The page of a daemon's settings, from the record `Config`."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import inspect as types

from meshd.config import LISTS, PREFIX, Config
from tests.docs.markdown_tables import code, field_docs, page, table

INTRODUCTION = """\
A setting comes from the first of these that has it:

1. the flag of `meshd up`: `--blobs-max-mb 4096`
2. the environment: `MESHD_BLOBS_MAX_MB=4096`
3. `config.toml` in the daemon's home: `blobs_max_mb = 4096`
4. the default below

`meshd up` writes its flags to `config.toml`, except `--record`, `--epoch`, `--speed` and
`--upsets`. `meshd config show` prints each value with its source.

The home is `--home`, else `$MESHD_HOME`, else `$XDG_DATA_HOME/meshd`, else
`~/.local/share/meshd`."""


SHORT = range(1, 1_024)
"""Longest texts that are worth a mention: only a mistake is longer than the others allow."""


def render() -> str:
    docs = field_docs(Config)
    rows = [
        (
            code(field.name),
            code("--" + field.name.replace("_", "-")) if field.name in _flags() else "",
            _default(field),
            describe(field.type),
            docs[field.name],
        )
        for field in types.type_info(Config).fields  # type: ignore[attr-defined]
    ]
    return page(
        "Configuration",
        "`meshd/config.py`",
        INTRODUCTION,
        table(("key", "flag", "default", "value", "meaning"), rows),
        f"The environment variable of a key is `{PREFIX}` and the key in capitals. Lists ("
        + ", ".join(code(name) for name in LISTS)
        + ") are separated by commas there. On the command line the flag is repeated, but for "
        "`--stations A,B,C`.",
    )


def _flags() -> set[str]:
    """Names of the options of `meshd up`."""
    import typer

    import meshd.cli

    group: Any = typer.main.get_command(meshd.cli.app)
    return {option.name for option in group.commands["up"].params}


def _default(field: types.Field) -> str:
    value = field.default
    if value is None or value in ("", ()):
        return ""
    if isinstance(value, tuple):
        return ", ".join(code(str(each)) for each in value)
    return code(msgspec.json.encode(value).decode().strip('"'))


def describe(kind: types.Type) -> str:
    """A type with its bounds, for people: `number, 0 to 90`."""
    match kind:
        case types.UnionType(types=members):
            return " or ".join(describe(m) for m in members if not isinstance(m, types.NoneType))
        case types.BoolType():
            return "true or false"
        case types.StrType(max_length=longest):
            return f"text, at most {longest:,} characters" if longest in SHORT else "text"
        case types.IntType() | types.FloatType():
            noun = "whole number" if isinstance(kind, types.IntType) else "number"
            return f"{noun}{_range(kind)}"
        case types.LiteralType(values=values):
            return " or ".join(code(value) for value in sorted(map(str, values)))
        case types.VarTupleType(item_type=item, max_length=longest):
            return f"list{f' of at most {longest:,}' if longest else ''}: {describe(item)}"
    raise NotImplementedError(kind)


def _range(kind: types.IntType | types.FloatType) -> str:
    low = kind.ge if kind.ge is not None else kind.gt
    above = "above " if kind.gt is not None else ""
    if kind.le is not None:
        return f", {above}{low:,} to {kind.le:,}"
    return f", {above}{low:,}{'' if above else ' or more'}" if low is not None else ""
