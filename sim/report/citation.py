"""Writes `CITATION.md`, which explains how to reproduce and cite the results in a folder."""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path

CITATION_FILE = "CITATION.md"
"""Name of the file with citation and reproduction instructions in a result folder."""

_BIBTEX = """\
@software{{meshd,
  title   = {{meshd: a daemon and simulator for satellites joined by lasers}},
  author  = {{{{The meshd authors}}}},
  version = {{{version}}},
  license = {{Apache-2.0}}
}}"""
"""Template of meshd's BibTeX entry, with a `version` field for `str.format`."""


def write_citation(
    folder: Path,
    command: str,
    versions: Mapping[str, str],
    credits: Iterable[str] = (),
    from_folder: str = "",
    warning: str = "",
) -> None:
    """Write `CITATION.md` into a result folder.

    Args:
        command: The command that reproduces the results.
        versions: Software versions by package name, which must include "meshd".
        credits: References to third-party data and methods that the results depend on.
        from_folder: A command that reproduces the results from the files in `folder`.
        warning: The reason why no command reproduces the results, which replaces the commands.
    """
    parts = ["# Repeat", _fenced(warning, "text") if warning else _fenced(command, "sh")]
    if from_folder and not warning:
        parts += [
            "Or without the original files, if RUN is this folder:",
            _fenced(from_folder, "sh"),
        ]
    parts += [
        f"Made with {', '.join(f'{name} {value}' for name, value in versions.items())}.",
        "# Cite",
        _fenced(_BIBTEX.format(version=versions["meshd"]), "bibtex"),
    ]
    if others := "\n".join(f"- {credit}" for credit in credits):
        parts += ["These results also rest on:", others]
    (folder / CITATION_FILE).write_text("\n\n".join(parts) + "\n", encoding="utf-8")


def _fenced(text: str, language: str) -> str:
    """Wrap text in a Markdown code fence that is longer than any run of backticks in it."""
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{fence}{language}\n{text}\n{fence}"
