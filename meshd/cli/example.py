"""The `meshd example path` command, which finds the example files of an installation."""

from pathlib import Path
from typing import Annotated

from meshd.base.names import not_found
from meshd.base.options import Argument
from meshd.cli.output import Json, print_records, print_result

FOLDERS = (
    "meshd/examples",
    "meshd/examples/digits",
    "sim/examples",
    "sim/experiments",
    "sim/experiments/rules",
)
"""The folders of the distribution that hold example files."""

Name = Annotated[
    str | None,
    Argument(metavar="[NAME]", help="Name of the file. Default: list all example files."),
]


def path(name: Name = None, json: Json = False) -> None:
    """Print the path of an example file that is installed with meshd.

    Example: meshd example path digits.job.toml
    """
    root = Path(__file__).parents[2]
    rows = {
        file.name: {"name": file.name, "path": str(file)}
        for folder in FOLDERS
        for file in sorted((root / folder).glob("[!_.]*.*"))
    }
    if name is None:
        columns = {"NAME": "name", "PATH": "path"}
        print_records(list(rows.values()), columns, "no example is installed", json=json)
    elif name in rows:
        print_result(rows[name], rows[name]["path"], json)
    else:
        raise not_found("missing-file", "example file", name, rows)
