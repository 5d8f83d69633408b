"""Reads and writes access profiles, which are small TOML files of fitted numbers."""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from meshd.base.intake.documents import (
    DocumentError,
    format_toml,
    parse_toml,
)
from meshd.host.adapters.user_files import read_user_settings
from meshd.orbits.contacts.access_profile import AccessProfile
from protocols.errors import InputError

BUNDLED = "starlink"
"""Name of the bundled access profile. Any other name is the path of a file."""

STARLINK_CREDIT = (
    "Access profile `starlink`: fitted to and checked against the ping traces in "
    "github.com/clarkzjw/mmsys24-starlink-livestreaming-data, CC BY-SA 4.0. Its data rate is "
    "fitted to a trace in github.com/SpaceNetLab/LeoCC, MIT licence, and its range to RIPE Atlas "
    "results in github.com/hgreenstein/Starlink-Latency-Analysis."
)
"""Attribution for the bundled profile, written to the `CITATION.md` of studies that use it."""

_COMMENTS = {
    "floor_ms": "Radio framing and processing.",
    "slot_median_ms": "Delay that stays the same throughout a 15 s slot.",
    "queue_median_ms": "Queueing delay.",
    "edge_ms": "The first edge_ms of each slot have more delay, and their own loss.",
    "loss": "Fraction of round trips that are lost at other times.",
    "outages_per_h": "Outages, in which everything is lost.",
    "rate_drop": "Variation of the data rate below the link's peak rate.",
    "p5_low": "Range of measured / predicted round trips at sites that were left out of the fit.",
    "too_fast_share": "WARNING: in this fraction of the slots, pings beat the assumed light time.",
}
"""The comment above each group of keys in a written profile, by the first key of the group."""


def read_access(name: str, folder: Path = Path()) -> AccessProfile:
    """Read the bundled profile `starlink`, or the profile file at a path relative to `folder`.

    Raises:
        InputError: "bad-access" if there is no such profile or it is invalid, and
            "unreadable-file" if the file cannot be read.
    """
    path = folder / Path(name).expanduser()
    if name == BUNDLED:
        path = Path(__file__).with_name("starlink_access.toml")
    elif not path.exists():
        advice = f"give {BUNDLED}, or a file that `meshsim validate --fit` wrote"
        raise InputError("bad-access", f"there is no access profile {str(path)!r}: {advice}")
    try:
        document = parse_toml(read_user_settings(path), str(path))
        if not document.data:
            raise DocumentError(f"{path}: it has no keys, such as floor_ms")
        return document.convert(AccessProfile)
    except DocumentError as error:
        raise InputError("bad-access", str(error)) from None


def credits_of(name: str | None) -> list[str]:
    """Return the attributions that a study needs if it uses the named access profile."""
    return [STARLINK_CREDIT] if name == BUNDLED else []


def format_access(profile: AccessProfile, origin: Iterable[str]) -> str:
    """Return a profile as commented TOML, below comment lines that say where it comes from.

    Groups of keys that are all 0 are left out.
    """
    title = "An access profile for --access: what a round trip takes beyond its light time."
    parts = [format_toml({}, [title, *origin])]
    groups: list[dict[str, float]] = []
    for key, value in msgspec.structs.asdict(profile).items():
        if key in _COMMENTS:
            groups.append({})
        groups[-1][key] = float(value)
    for comment, group in zip(_COMMENTS.values(), groups, strict=True):
        if any(group.values()) or "floor_ms" in group:
            parts.append(format_toml(group, [comment]))
    return "\n".join(parts)
