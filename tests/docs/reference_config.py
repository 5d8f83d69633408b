"""Generates the configuration page from the fields and docstrings of `Config`."""

import msgspec
from msgspec import inspect as types

from meshd.cli import build_app
from meshd.host.config import LISTS, PREFIX, Config
from tests.docs.markdown_tables import code, field_docs, page, table

INTRODUCTION = """\
Each setting is taken from the first of these sources that defines it:

1. the flag of `meshd up`: `--blobs-max-mb 4096`
2. the environment: `MESHD_BLOBS_MAX_MB=4096`
3. `config.toml` in the daemon's home: `blobs_max_mb = 4096`
4. the default below

`meshd up` saves its flags to `config.toml`, so they also apply to later starts. The exceptions are
`--record`, `--epoch`, `--speed`, `--upsets` and `--access`.
`meshd config show` prints each value with its
source.

The home is the folder in which a daemon keeps its state. It is the first of `--home`,
`$MESHD_HOME`, `$XDG_DATA_HOME/meshd` and `~/.local/share/meshd` that is set."""
"""The opening text of the configuration page."""


SHORT = range(1, 1_024)
"""The string length limits that the page mentions. Higher limits only guard against mistakes."""


def render() -> str:
    """Return the configuration page as Markdown."""
    docs = field_docs(Config)
    flags = _flags()
    rows = [
        (
            code(field.name),
            code("--" + field.name.replace("_", "-")) if field.name in flags else "",
            _default(field),
            describe(field.type),
            docs[field.name],
        )
        for field in types.type_info(Config).fields  # type: ignore[attr-defined]
    ]
    return page(
        "Configuration",
        "`meshd/host/config.py`",
        INTRODUCTION,
        table(("key", "flag", "default", "value", "meaning"), rows),
        f"The environment variable for a key is `{PREFIX}` followed by the key in upper case. In a "
        "variable, the values of a list ("
        + ", ".join(code(name) for name in LISTS)
        + ") are separated by commas. On the command line, repeat the flag for each value, except "
        "in `--stations A,B,C`.",
    )


def _flags() -> set[str]:
    """Return the parameter names of the options of `meshd up`."""
    return {option.name for option in build_app("up").commands["up"].params}


def _default(field: types.Field) -> str:
    value = field.default
    if value is None or value in ("", ()):
        return ""
    if isinstance(value, tuple):
        return ", ".join(code(str(each)) for each in value)
    return code(msgspec.json.encode(value).decode().strip('"'))


def describe(kind: types.Type) -> str:
    """Describe a type and its bounds in words, such as `number, 0 to 90`."""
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
