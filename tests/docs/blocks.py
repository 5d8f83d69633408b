"""The fenced blocks of the manual, and the commands in them.

A block of commands is run by `test_walk.py`, unless `<!-- not run: REASON -->` stands above it. A
block below `<!-- file: PATH -->` is a file that the reader saves. A command whose shown output says
"Ctrl-C ends it" keeps running, as in another terminal, until a block begins with `^C`.
"""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
OUTER_PAGES = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", ".github/SECURITY.md")
"""The pages outside `docs`. They are named, because a reader may keep notes in the checkout."""
PAGES = sorted([*(ROOT / name for name in OUTER_PAGES), *(ROOT / "docs").rglob("*.md")])
REASONS = (
    "installs",
    "starts the tests",
    "over a minute",
    "another machine",
    "needs an idle machine",
    "needs the data",
)

FENCE = re.compile(
    r"^(?:<!-- not run: (?P<not_run>[^\n]+) -->\n|<!-- file: (?P<file>\S+) -->\n)?"
    r"```(?P<language>\w*)[^\n]*\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)


class Step(NamedTuple):
    """What the reader types, and the output that the page shows for it."""

    typed: str
    shown: str


class Block(NamedTuple):
    """A fenced block of a page."""

    page: str
    language: str
    text: str
    not_run: str | None
    file: str | None

    @property
    def steps(self) -> list[Step]:
        """Each line of a shell block, and each line of a console block behind a prompt."""
        text = self.text.replace("\\\n", "")
        if self.language == "console":
            parts = re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]
            return [Step(*part.split("\n", 1)) for part in parts]
        return [Step(line, "") for line in text.splitlines()] if self.language == "sh" else []


def blocks_in(page: str, text: str) -> list[Block]:
    return [Block(page, **fence.groupdict()) for fence in FENCE.finditer(text)]


BLOCKS = [
    block
    for page in PAGES
    for block in blocks_in(str(page.relative_to(ROOT)), page.read_text(encoding="utf-8"))
]
