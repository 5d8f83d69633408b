"""Names the platforms for which Python wheels are built, and decides which of them a node can run.

A platform is named as uv's `--python-platform` names it, such as "x86_64-manylinux_2_36" or
"aarch64-apple-darwin". A node advertises its own as the feature `platform.NAME`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from protocols.features import PLATFORM, PYTHON

_MANYLINUX = re.compile(r"(\w+)-manylinux_2_([0-9]{1,3})")
"""Pattern of a Linux platform: its processor architecture and its minor version of glibc."""


def platform_in(features: Iterable[str]) -> str:
    """Return the platform that a node advertises among its features, or "" if it has none."""
    return next((name.removeprefix(PLATFORM) for name in features if name.startswith(PLATFORM)), "")


def pythons_in(features: Iterable[str]) -> list[str]:
    """Return the minor versions of Python among these features, each once and oldest first."""
    names = {name.removeprefix(PYTHON) for name in features if name.startswith(PYTHON)}
    versions = (name for name in names if re.fullmatch(r"[0-9]\.[0-9]{1,3}", name))
    return sorted(versions, key=lambda version: (version[0], len(version), version))


def patch_in(features: Iterable[str], version: str) -> int:
    """Return the patch release of a minor version of Python, or 0 if a node does not list it."""
    pattern = re.compile(re.escape(PYTHON + version) + r"\.([0-9]{1,3})")
    return next((int(match[1]) for match in map(pattern.fullmatch, features) if match), 0)


def best_platform(platforms: Collection[str], own: str) -> str | None:
    """Return the platform whose wheels best suit a node on `own`, or None if it can run none.

    Wheels for an older glibc also run on a newer one (PEP 600).
    """
    if own in platforms:
        return own
    node = _MANYLINUX.fullmatch(own)
    usable = [
        (int(match[2]), match[0])
        for match in map(_MANYLINUX.fullmatch, platforms)
        if node and match and match[1] == node[1] and int(match[2]) <= int(node[2])
    ]
    return max(usable)[1] if usable else None
