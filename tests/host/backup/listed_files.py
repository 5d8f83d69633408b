"""The manual's table of the files in a home."""

import re
from pathlib import Path

_PAGE = (Path(__file__).parents[3] / "docs/reference/daemon.md").read_text()
_SECTION = _PAGE.partition("## Files in a home")[2].partition("\n## ")[0]

LISTED_FILES = {
    name.rstrip("/"): verdict
    for names, verdict in re.findall(r"^\| (`.*?) \| .* \| (.*) \|$", _SECTION, re.MULTILINE)
    for name in re.findall(r"`(.*?)`", names)
}
"""The pattern of each listed name, with what the manual says about its place in a backup."""
