"""The `meshd starlink` commands, which read a Starlink business account."""

from __future__ import annotations

import os
import shlex
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

from meshd.base.escaping import csv_lines
from meshd.base.names import fold
from meshd.base.options import Option
from meshd.cli.out_option import is_stdout
from meshd.cli.output import Json, format_count
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import (
    ProgressLine,
    print_bytes,
    print_json,
    print_status,
    print_warning,
)
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.host.adapters.starlink_api import ServiceAddress, ServiceLine, Terminal

API_URL = "https://starlink.com/api"
"""The address of Starlink's API for business accounts."""

SECRET_VARIABLE = "STARLINK_CLIENT_SECRET"
"""The environment variable that holds the secret of the service account."""


class TerminalRow(NamedTuple):
    """A terminal as a row of a stations file."""

    name: str
    latitude_deg: float
    longitude_deg: float
    terminal_id: str
    service_line: str
    active: bool


Out = Annotated[
    str | None,
    Option("--out", "-o", help="Stations file to write, or - for stdout. Default: stdout."),
]


def terminals(
    client_id: Annotated[
        str,
        Option(envvar="STARLINK_CLIENT_ID", help="Client id of a V2 service account."),
    ],
    secret_file: Annotated[
        Path | None,
        Option(help=f"File that holds the account's secret. Default: ${SECRET_VARIABLE}."),
    ] = None,
    out: Out = None,
    url: Annotated[str, Option(envvar="STARLINK_API_URL", help="Address of the API.")] = API_URL,
    json: Json = False,
) -> None:
    """Write the terminals of a Starlink business account as a stations file.

    Each terminal is placed at the address of its service line, so a ship or an aircraft appears at
    its registered address. The command only reads from the account, and needs no daemon.

    Example: meshd starlink terminals --client-id ID --secret-file secret.txt -o stations.csv
    """
    from meshd.host.adapters.starlink_api import (
        ServiceAddress,
        ServiceLine,
        StarlinkAccount,
        Terminal,
    )

    path = None if out is None or is_stdout(out, json=json) else Path(out)
    with ProgressLine() as progress:
        account = StarlinkAccount(url, client_id.strip(), _secret(secret_file), progress.show)
        dishes = account.list_all("user-terminals", Terminal)
        lines = account.list_all("service-lines", ServiceLine)
        addresses = account.list_all("addresses", ServiceAddress)
    rows, unplaced = station_rows(dishes, lines, addresses)
    for reason, count in Counter(unplaced.values()).items():
        example = next(terminal for terminal, why in unplaced.items() if why == reason)
        print_warning(f"left out {format_count(count, 'terminal')} {reason}, such as {example}")
    if not rows:
        raise MeshError("starlink-api", "the account has no terminal with a service address")
    if path:
        write_file(path, [_table(rows)])
        option = f"--stations {shlex.quote(str(out))}"
        print_status(f"Wrote {format_count(len(rows), 'station')}. Use: {option}")
    if json:
        left_out = [{"terminal_id": key, "reason": why} for key, why in unplaced.items()]
        print_json({"stations": [row._asdict() for row in rows], "left_out": left_out})
    elif not path:
        print_bytes(_table(rows))


def station_rows(
    dishes: Sequence[Terminal], lines: Sequence[ServiceLine], addresses: Sequence[ServiceAddress]
) -> tuple[list[TerminalRow], dict[str, str]]:
    """Place each terminal at the address of its service line.

    Returns:
        The rows, which have distinct names, and the reason why each other terminal has no place.
    """
    line_of = {line.service_line_number: line for line in lines}
    address_of = {address.address_reference_id: address for address in addresses}
    rows = []
    unplaced = {}
    for dish in dishes:
        line = line_of.get(dish.service_line_number or "")
        address = address_of.get(line.address_reference_id or "") if line else None
        if line is None:
            unplaced[dish.user_terminal_id] = "without a service line"
        elif address is None or not _is_on_earth(address):
            unplaced[dish.user_terminal_id] = "without coordinates for the service address"
        else:
            name = " ".join((dish.nickname or line.nickname or "").split())
            place = address.latitude or 0.0, address.longitude or 0.0
            identifiers = dish.user_terminal_id, line.service_line_number
            rows.append(TerminalRow(name, *place, *identifiers, line.active))
    return _with_usable_names(rows), unplaced


def _is_on_earth(address: ServiceAddress) -> bool:
    """Return whether an address has coordinates. Latitude and longitude 0 stand for none."""
    if address.latitude is None or address.longitude is None:
        return False
    in_range = abs(address.latitude) <= 90 and abs(address.longitude) <= 180
    return in_range and (address.latitude, address.longitude) != (0, 0)


def _with_usable_names(rows: list[TerminalRow]) -> list[TerminalRow]:
    """Put the terminal's id before a name that is shared, or that would be read as something else.

    A name that starts with a symbol could be a formula or a path, and "Total" a row of sums.
    """
    counts = Counter(["total", "sum", *(fold(row.name) for row in rows)])
    return [
        row
        if counts[fold(row.name)] == 1 and row.name[:1].isalnum()
        else row._replace(name=f"{row.terminal_id} {row.name}".strip())
        for row in rows
    ]


def _table(rows: list[TerminalRow]) -> bytes:
    return "".join(csv_lines(TerminalRow._fields, rows)).encode()


def _secret(file: Path | None) -> str:
    from meshd.host.adapters.user_files import SETTINGS_BYTES_MAX, read_user_text

    secret = read_user_text(file, SETTINGS_BYTES_MAX) if file else os.getenv(SECRET_VARIABLE, "")
    if not secret.strip():
        message = f"give the service account's secret in --secret-file or in {SECRET_VARIABLE}"
        raise InputError("usage", message)
    return secret.strip()
