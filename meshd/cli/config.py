"""The `meshd config` commands, and the saving of `meshd up` flags for the next start.

Both edit `config.toml` in the daemon's home folder and preserve the comments in it.
"""

import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from meshd.base.intake.functions import is_function_name
from meshd.base.intake.places import point_with_map_file, split_places
from meshd.base.options import Argument
from meshd.cli.output import Home, Json, print_table
from meshd.host.adapters.address import split_address, validate_address
from meshd.host.adapters.craft_files import read_craft
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from meshd.host.adapters.user_files import (
    names_station_file,
    read_user_function,
)
from meshd.host.config import (
    FILE,
    LISTS,
    PREFIX,
    RIVALS,
    Config,
    check_key,
    load_config,
    read_settings,
    sources_of,
    write_settings,
)
from meshd.host.workers.sandbox.shares import Share
from meshd.scheduler.power.spacecraft import is_craft_file
from protocols.errors import InputError, MeshError

NOT_REMEMBERED = ("record", "epoch", "speed", "upsets", "access")
"""Flags for experiments, which apply to one start only and are not saved by `meshd up`."""

PATHS = ("catalog", "bookings", "trust", "certificate", "record", "python")
"""Settings whose values are file paths, which are made absolute before they are saved."""


def _complete_key(_: object) -> list[str]:
    return list(Config.__struct_fields__)


def show(home: Home = None, json: Json = False) -> None:
    """Show each setting's value and where it comes from.

    These are the values that the daemon will use at its next start.

    Example: meshd config show
    """
    folder = home_folder(home)
    config = load_config(folder, {})
    sources = sources_of(folder, {})
    rows = [(key, getattr(config, key), source) for key, source in sources.items()]
    if json:
        print_json({key: {"value": value, "source": source} for key, value, source in rows})
    else:
        shown = [(key, _text(value), source) for key, value, source in rows]
        print_table(("KEY", "VALUE", "SOURCE"), shown, "")


def set_(
    key: Annotated[
        str,
        Argument(
            metavar="KEY",
            help="Name of the setting, as listed by `meshd config show`.",
            autocompletion=_complete_key,
        ),
    ],
    values: Annotated[
        list[str],
        Argument(metavar="VALUE", help="New value. Give several values if the setting is a list."),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Write a setting to config.toml.

    The change takes effect at the daemon's next start.

    Example: meshd config set slots 4
    """
    folder = home_folder(home)
    key = key.replace("-", "_")
    check_key(key, "the command line")
    if key not in LISTS and len(values) > 1:
        raise InputError("bad-config", f"{key} takes one value; put it in quotes if it has spaces")
    if key == "stations":
        values = split_places(values)
    config = load_config(folder, {key: values if key in LISTS else values[0]})
    _check_value(key, values)
    if key == "share":
        check_shares(folder, config.share)
    _change(folder, _changes(config, [key]), json)


def check_shares(home: Path, shares: Sequence[str], *, are_new: bool = False) -> None:
    """Refuse a share that would expose a home's secrets, and report one that does not exist.

    Args:
        are_new: Whether the shares were given for this start. A missing path is then an error.
            Otherwise it is a warning, because a node must start even if its camera has failed.
    """
    if not shares:
        return
    from meshd.host.workers.sandbox.policy import private_folders  # imports ctypes

    for share in map(Share.parse, shares):
        share.check(private_folders(home))
        if not os.access(share.path, os.F_OK):
            message = f"--share {share}: there is no such folder or device"
            if are_new:
                raise InputError("bad-config", f"{message}; create it, or correct PATH or PATH:rw")
            print_warning(f"{message}, so programs will not find it")


def _check_value(key: str, values: list[str]) -> None:
    """Validate a setting now, so that a mistake does not break a later unattended start."""
    from meshd.host.adapters.clock import parse_epoch

    for value in filter(None, values):
        match key:
            case "epoch":
                parse_epoch(value)
            case "constellation":
                from meshd.orbits.sky.sources import sky_from_constellation  # imports NumPy

                sky_from_constellation(value)
            case "access":
                from meshd.host.adapters.access_files import read_access  # imports NumPy

                read_access(value)
            case "craft":
                read_craft(value)
            case "stations":
                from meshd.host.adapters.sky_files import load_stations

                load_stations([value])
            case "isl" | "routing" if is_function_name(value):
                read_user_function(value)
            case "placement" if value:
                from meshd.scheduler.placement.own_rule import check_placement  # imports NumPy

                check_placement(read_user_function(value))
            case "catalog" | "bookings" | "trust" | "certificate" | "python" if not Path(
                _absolute(value)
            ).exists():
                print_warning(f"{_absolute(value)} does not exist, and the next start needs it")


def unset(
    keys: Annotated[
        list[str],
        Argument(
            metavar="KEY",
            help="Names of the settings to remove, as listed by `meshd config show`.",
            autocompletion=_complete_key,
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Remove settings from config.toml, restoring their defaults.

    Example: meshd config unset constellation city
    """
    folder = home_folder(home)
    written = read_settings(folder)
    keys = [key if key in written else key.replace("-", "_") for key in keys]
    for key in keys:
        if key not in written:  # A misspelt key in the file must be removable too.
            check_key(key, "the command line")
    _change(folder, dict.fromkeys(keys), json)
    try:
        load_config(folder, {})
    except MeshError as error:
        print_warning(f"the daemon cannot start with the remaining settings: {error.message}")


def describe_remembered(home: Path, config: Config, flags: Mapping[str, Any]) -> list[str]:
    """Return status lines that list the settings that this start takes from config.toml.

    The permission to run arbitrary commands is listed first, on a line of its own.
    """
    keys = [key for key, source in sources_of(home, flags).items() if source == FILE]
    lines = []
    if config.allow_command and "allow_command" in keys:
        keys.remove("allow_command")
        lines.append(
            f"from {FILE}: jobs may run commands as your user (--no-allow-command ends it)"
        )
    if keys:
        pairs = (f"{key}={shlex.quote(_text(getattr(config, key)))}" for key in keys)
        lines.append(f"from {FILE}: {' '.join(pairs)}")
    return lines


def remember(
    home: Path, config: Config, flags: Mapping[str, Any], *, warn: bool = True
) -> dict[str, Any]:
    """Save the flags of a successful `meshd up` to config.toml, and return those not saved.

    If the file cannot be written, no flag is saved, and a warning is printed if `warn` is set.
    """
    given = {key: value for key, value in flags.items() if value is not None}
    try:
        write_settings(home, _changes(config, [key for key in given if key not in NOT_REMEMBERED]))
    except MeshError as error:
        if warn:
            print_warning(f"the next start needs these flags again: {error.message}")
        return given
    return {key: value for key, value in given.items() if key in NOT_REMEMBERED}


def _changes(config: Config, keys: list[str]) -> dict[str, Any]:
    """Return the values to save for `keys`, and None for mutually exclusive keys to remove."""
    changes: dict[str, Any] = {}
    for key in keys:
        value = getattr(config, key)
        if key in PATHS and value:  # The next start may have another working directory.
            value = tuple(map(_absolute, value)) if key in LISTS else _absolute(value)
        if key == "listen":
            value = [split_address(address)[1] for address in value]
        if key == "stations":
            value = list(map(_absolute_place, value))
        if key in ("isl", "routing", "placement") and is_function_name(value):
            value = _absolute(value)
        if key == "access" and value not in ("", "starlink"):
            value = _absolute(value)
        if key == "craft" and is_craft_file(value):
            value = _absolute(value)
        if key == "share":
            value = [str(Share.parse(each)) for each in value]
        if key == "link":
            value = list(map(_absolute_rule, value))
        if key == "bootstrap":
            value = [validate_address(address)[1] for address in value]
        changes[key] = list(value) if key in LISTS else value
        if value and key in RIVALS:
            changes[RIVALS[key]] = None
    return changes


def _absolute(path: str) -> str:
    return str(Path(path).expanduser().absolute())


def _absolute_place(place: str) -> str:
    """Return a place with an absolute path if it is a station file or names an obstruction map."""
    if point := point_with_map_file(place):
        return str(point._replace(obstruction_map=_absolute(point.map_file)))
    return _absolute(place) if names_station_file(place) else place


def _absolute_rule(rule: str) -> str:
    """Return a KEY=VALUE link rule with an absolute path if its value is FILE.py:FUNCTION."""
    name, _, value = rule.partition("=")
    return f"{name}={_absolute(value.strip())}" if is_function_name(value) else rule


def _change(home: Path, changes: dict[str, Any], json: bool) -> None:
    """Apply changes to config.toml, report them, and warn of overriding environment variables."""
    changed = write_settings(home, changes)
    if json:
        print_json(changed)
    for key, value in changed.items():
        print_status(f"{key} is unset" if value is None else f"{key} = {_text(value)}")
    outcome = "takes effect at the next start" if changed else "is unchanged"
    print_status(f"{home / FILE} {outcome}")
    for variable in (PREFIX + key.upper() for key in changes):
        if variable in os.environ:
            print_warning(f"{variable} is set and overrides the value in the file")


def _text(value: object) -> str:
    if isinstance(value, tuple | list):
        value = ",".join(value)
    if isinstance(value, bool):
        return str(value).lower()
    return "-" if value in (None, "") else str(value)
