"""Generates the errors page: the exit codes, and the meaning and remedy of every error code.

`tests/docs/test_reference.py` checks the table against the codes that the source raises. An error
message describes one specific failure, whereas this table describes each code in general.
"""

import ast
import re
from collections.abc import Collection
from functools import cache
from pathlib import Path

import meshd.cli
from tests.docs.error_codes_mesh import MESH_CODES
from tests.docs.error_codes_simulation import SIMULATION_CODES
from tests.docs.error_codes_wire import WIRE_CODES
from tests.docs.error_codes_work import WORK_CODES
from tests.docs.markdown_tables import code, page, table

ROOT = Path(__file__).parents[2]
"""The root folder of the repository."""

ERRORS = frozenset({"MeshError", "InputError", "NotFound", "not_found"})
"""Names of the callables whose first argument is a user-visible error code."""

CODES = MESH_CODES | WORK_CODES | SIMULATION_CODES
"""The meaning and the remedy of each error code, grouped by section of the page."""

INTRODUCTION = """\
A command that fails prints one line on standard error, ending in an error code, and exits with one
of the exit codes below. With `--json`, the error is printed as JSON on standard output:

```
$ meshd status
meshd: no daemon is running at /tmp/a; start one with: meshd up [no-daemon]
$ meshd status --json
{"error":{"code":"no-daemon","message":"no daemon is running at ..."}}
```

The control API and the Python client report errors with the same codes and messages. Codes are
stable, so scripts can rely on them. Messages may change between releases."""
"""The opening text of the errors page."""


def render() -> str:
    """Return the errors page as Markdown."""
    epilog = str(meshd.cli.app.epilog)
    exits = [
        text.strip(" .").split(" ", 1) for text in epilog.removeprefix("Exit codes:").split(",")
    ]
    sections = [
        part
        for title, codes in CODES.items()
        for part in (
            f"## {title}",
            table(
                ("code", "meaning", "what to do"),
                ((code(name), *texts) for name, texts in codes.items()),
            ),
        )
    ]
    return page(
        "Errors",
        "`tests/docs/error_codes_*.py`",
        INTRODUCTION,
        "## Exit codes",
        table(("exit code", "meaning"), exits),
        *sections,
        "## Codes between nodes\n\nNodes also use codes when they reject each other's packets, "
        "shards and statements. These appear in `meshd events`, `meshd peers` and `meshd job "
        "explain`, and are explained in [Protocol messages](protocol-messages.md#error-codes).",
    )


def render_daemon_codes() -> str:
    """Return the codes that are raised, or are in the manual's tables for daemons, one per line."""
    codes = {name for section in (MESH_CODES | WORK_CODES).values() for name in section}
    codes |= raised_codes({*ERRORS, "ProtocolError", "Problem"})
    codes |= WIRE_CODES.keys()
    text = (ROOT / "docs" / "reference" / "health.md").read_text(encoding="utf-8")
    for rows in re.findall(r"(?m)^\| code \|.*\n((?:\|.*\n)+)", text):
        first_column = "".join(row.split("|")[1] for row in rows.splitlines())
        codes.update(re.findall(r"`([a-z0-9-]+)`", first_column))
    return "".join(f"{name}\n" for name in sorted(codes))


def raised_codes(errors: Collection[str] = ERRORS) -> set[str]:
    """Return every code that the source passes to one of these callables as a literal."""
    texts = (text for name, text in _literal_arguments() if name in errors)
    return {text for text in texts if re.fullmatch(r"[a-z]+(-[a-z0-9]+)*", text)}


@cache
def _literal_arguments() -> set[tuple[str, str]]:
    """Return the callable's name and the first argument of each call that begins with a literal."""
    return {
        (getattr(node.func, "id", ""), str(node.args[0].value))
        for package in ("meshd", "protocols", "sim")
        for path in (ROOT / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Call) and node.args and isinstance(node.args[0], ast.Constant)
    }
