"""Decides whether wheels that were resolved for one Python also serve every other one of a daemon.

That needs more than pure wheels, because a dependency may exist only for some versions of Python.
"""

import re
import zipfile
from collections.abc import Iterable, Sequence
from email import message_from_bytes
from email.message import Message

from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.tags import parse_tag

from meshd.host.dependencies.origins import normalised

_MINORS = range(14, 50)
"""The minor versions of Python 3 on which a daemon may run, now or in decades."""

_COMPARISON = re.compile(
    r"""python_(?:full_)?version\s*(?:[<>=!~]+|(?:not\s+)?in)\s*["'][^"']*["']"""
    r"""|["'][^"']*["']\s*[<>=!~]+\s*python_(?:full_)?version"""
)
"""Pattern of the part of an environment marker (PEP 508) that tests the version of Python."""


def fit_every_python(requirements: Sequence[str], wheels: Iterable[str]) -> bool:
    """Return whether the wheels at some paths meet the requirements under every such Python."""
    lines = list(requirements)
    try:
        for path in wheels:
            metadata = _headers(path, "METADATA")
            accepted = SpecifierSet(metadata.get("Requires-Python", ""))
            if not any(map(_is_portable, _headers(path, "WHEEL").get_all("Tag", []))):
                return False
            if not all(f"3.{minor}.0" in accepted for minor in _MINORS):
                return False
            lines += metadata.get_all("Requires-Dist", [])
        return not any(map(_depends_on_version, _possible(lines)))
    except ValueError:  # The metadata is invalid, though uv has accepted it.
        return False


def _headers(path: str, name: str) -> Message:
    """Return the fields of a file in a wheel's `.dist-info` folder."""
    with zipfile.ZipFile(path) as wheel:
        pattern = re.compile(rf"[^/]+\.dist-info/{name}")
        (member,) = filter(pattern.fullmatch, wheel.namelist())
        return message_from_bytes(wheel.read(member))


def _is_portable(text: str) -> bool:
    """Return whether a tag (PEP 425) is for no ABI or the stable one, and not for a late Python."""
    tags = map(str, parse_tag(text))
    found = (re.fullmatch(r"py3(\d*)-none-.*|cp3(\d+)-abi3-.*", tag) for tag in tags)
    return any(each and int(each[1] or each[2] or 0) <= _MINORS[0] for each in found)


def _possible(lines: list[str]) -> Iterable[str]:
    """Yield the requirements, except those of the extras that no requirement names."""
    lists = re.findall(r"\[([^\]]*)\]", " ".join(lines))
    named = {normalised(name.strip()) for each in lists for name in each.split(",")}
    for line in lines:
        extras = re.findall(r"""extra\s*==\s*["']([^"']*)""", line)
        if not extras or not named.isdisjoint(map(normalised, extras)):
            yield line


def _depends_on_version(requirement: str) -> bool:
    """Return whether a requirement's marker has a test that only some of the versions pass."""
    versions = [{"python_version": f"3.{n}", "python_full_version": f"3.{n}.0"} for n in _MINORS]
    markers = map(Marker, _COMPARISON.findall(requirement))
    return any(len(set(map(marker.evaluate, versions))) > 1 for marker in markers)
