"""Reads and writes spacecraft files, in which users describe their own spacecraft in TOML."""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from meshd.base.intake.documents import (
    DocumentError,
    format_toml,
    parse_toml,
)
from meshd.host.adapters.user_files import read_user_settings
from meshd.scheduler.power.spacecraft import Spacecraft, is_craft_file, spacecraft_named
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.errors import InputError


def read_craft(craft: str | SpacecraftTable, folder: Path = Path()) -> Spacecraft | None:
    """Return the spacecraft that a `craft` setting selects, or None for mains power.

    Args:
        craft: The name of a built-in spacecraft, the path of a file, or a file's content.
        folder: The folder from which a relative path starts.

    Raises:
        InputError: "unknown-craft" if there is no such spacecraft, "bad-craft" if the file is
            invalid, and "unreadable-file" if it cannot be read.
    """
    if isinstance(craft, SpacecraftTable):
        return craft.spacecraft()
    if is_craft_file(craft):
        return read_craft_file(craft, folder).spacecraft()
    return spacecraft_named(craft)


def read_craft_file(name: str, folder: Path = Path()) -> SpacecraftTable:
    """Read a spacecraft file. The suffix ":cone" after its path selects the penumbra.

    Raises:
        InputError: For the reasons that `read_craft` gives.
    """
    path = folder / Path(name.removesuffix(":cone")).expanduser()
    if not path.exists():
        advice = "correct the path, or set craft to a built-in spacecraft or to none"
        raise InputError("unknown-craft", f"there is no spacecraft file {path}: {advice}")
    try:
        document = parse_toml(read_user_settings(path), str(path))
        document.data.setdefault("name", path.stem[:64])
        if name.endswith(":cone"):
            document.data["shadow"] = "cone"
        return document.convert(SpacecraftTable)
    except DocumentError as error:
        raise InputError("bad-craft", str(error)) from None


def format_craft(table: SpacecraftTable, origin: Iterable[str]) -> str:
    """Return a spacecraft as TOML, below comment lines that say where it comes from."""
    title = "A spacecraft for --craft, and for node.craft in a scenario."
    # Zero is the default wherever it is allowed.
    values = {key: value for key, value in msgspec.structs.asdict(table).items() if value}
    return format_toml(values, [title, *origin])
