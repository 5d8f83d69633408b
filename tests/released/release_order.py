"""Orders and recognises the names of releases. As text, 0.10.0 would come before 0.2.0."""

import re
from pathlib import Path

from packaging.version import Version

FROZEN = Path(__file__).parent
"""The folder that has a subfolder with the frozen data of each release."""

RELEASE_NAME = re.compile(r"(?<![\d.=])(?<!satgenpy )(?<!itur )0\.[1-9]\d*\.0(?!\.?\d)")
"""Pattern of a release's name in prose, except where it is the version of another project."""


def frozen_files(pattern: str, folder: Path = FROZEN) -> list[Path]:
    """Return the paths that match a pattern in the folder of each release, the oldest first."""
    paths = folder.glob(f"*.*.*/{pattern}")
    return sorted(paths, key=lambda path: (release_of(path, folder), path))


def release_of(path: Path, folder: Path = FROZEN) -> Version:
    """Return the release that has frozen a file."""
    return Version(path.relative_to(folder).parts[0])
