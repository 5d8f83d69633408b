"""Names the platforms of Python wheels and container images, and decides which a node can run.

A wheel's platform is named as uv's `--python-platform` names it, such as "x86_64-manylinux_2_36" or
"aarch64-apple-darwin". A node advertises its own as the feature `platform.NAME`. An image's
platform is named as in the OCI specification, such as "linux/amd64", and advertised as
`image.NAME`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from protocols.features import IMAGE, PLATFORM, PYTHON
from protocols.jobspec import Image

_MANYLINUX = re.compile(r"(\w+)-manylinux_2_([0-9]{1,3})")
"""Pattern of a Linux platform: its processor architecture and its minor version of glibc."""

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm/v7", "i686": "386"}
"""The OCI name of each processor architecture that Linux names differently."""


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


def image_platform_of(machine: str) -> str:
    """Return the OCI platform of a Linux machine whose architecture `uname -m` gives."""
    return f"linux/{_ARCHITECTURES.get(machine, machine)}"


def image_platforms_in(features: Iterable[str]) -> list[str]:
    """Return the platforms whose container images a node with these features runs."""
    return [name.removeprefix(IMAGE) for name in features if name.startswith(IMAGE)]


def image_for(image: Image, features: Iterable[str]) -> Image:
    """Return the one entry of an image that a node with these features runs, or {} if none."""
    fitting = [name for name in image_platforms_in(features) if name in image]
    return {name: image[name] for name in fitting[:1]}
