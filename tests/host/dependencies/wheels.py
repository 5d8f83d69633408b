"""Builds the wheels that the tests of dependencies use, so that they need no package index."""

import zipfile
from collections.abc import Collection, Mapping
from importlib.metadata import distribution
from pathlib import Path


def make_wheel(
    folder: Path,
    name: str,
    version: str = "1.0",
    *,
    files: Mapping[str, str | bytes] | None = None,
    requires: str = "",
    python: str = ">=3",
    tag: str = "py3-none-any",
    executable: Collection[str] = (),
) -> Path:
    """Write a wheel. By default it has one module, which knows its version and tag.

    Its members have a fixed date, so that the same arguments always give the same content id.
    """
    info = f"{name}-{version}.dist-info"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    metadata += f"Requires-Python: {python}\n"
    members = {
        **(files or {f"{name}.py": f"VERSION = {version!r}\nTAG = {tag!r}\nmain = print\n"}),
        f"{info}/METADATA": metadata + f"Requires-Dist: {requires}\n" * bool(requires),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n",
    }
    members.setdefault(
        f"{info}/entry_points.txt", f"[console_scripts]\n{name}-tool = {name}:main\n"
    )
    members[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in [*members, f"{info}/RECORD"])
    path = folder / f"{name}-{version}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for member, content in members.items():
            wheel.writestr(zipfile.ZipInfo(member), content)
            if member in executable:
                wheel.getinfo(member).external_attr = 0o100755 << 16
    return path


def wheel_of_installed(folder: Path, name: str) -> Path:
    """Write a wheel with the files of an installed package, including its compiled code."""
    package = distribution(name)
    tags = (package.read_text("WHEEL") or "").split("Tag: ")
    paths = [path for path in package.files or () if path.parts[0] == name]
    files = {str(path): path.read_binary() for path in paths if path.suffix != ".pyc"}
    return make_wheel(folder, name, package.version, files=files, tag=tags[1].split()[0])


def offline_settings(wheels: Path, cache: Path) -> dict[str, str]:
    """Return the environment of a user whose pip takes packages only from one folder."""
    return {
        "PIP_CONFIG_FILE": "/dev/null",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(wheels),
        "UV_NO_CONFIG": "1",
        "UV_OFFLINE": "1",
        "XDG_CACHE_HOME": str(cache),
    }
