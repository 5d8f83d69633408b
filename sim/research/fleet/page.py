"""Writes the fleet report as one HTML page, with its styles and figures inline."""

import re
from collections.abc import Sequence
from html import escape
from pathlib import Path

from meshd.base.distribution import installed_version
from sim.report import html
from sim.research.fleet.answer import CLAIMANTS, Answer, AnswerTable, Claim
from sim.research.fleet.assumptions import ORIGIN_LABELS, ORIGINS, Assumption, Origin
from sim.research.fleet.report import Chapter, description_of, title_of
from sim.research.fleet.shells import StudiedFleet

ROWS_SHOWN = 32
"""Number of rows after which a table of the page is cut short. The CSV files have all rows."""

WIDE_COLUMNS = 6
"""Number of columns beyond which a table spans the whole width of the page."""

ROWS_BESIDE_FIGURE = range(5, 11)
"""The numbers of rows for which a table is about as tall as the figure beside it."""

PURPOSE = (
    "SpaceX has filed for a million satellites that compute in constant sunlight, and its critics "
    "answer with debris and a bright night sky. This page takes no side. It computes what follows "
    "from the filed and reported figures, and marks every figure that is our own."
)
"""The opening paragraph of the page for SpaceX's fleet."""

_SPACE_BEFORE_UNIT = re.compile(r"(?<=\d) (?=([kMG]Wh?|k[gm]|m²|°C|Gb/s|min|h)\b)")
"""Pattern of the space between a number and its unit."""

_MARKS = {"holds": "✓", "holds in part": "◐", "does not hold": "✗", "undecided": "?"}
"""The sign beside each verdict, for readers who cannot tell the colours apart."""


def fleet_page(fleet: StudiedFleet, chapters: Sequence[Chapter], command: str) -> str:
    """Return the page: headline figures, any claims with their verdicts, and then each answer.

    The verdicts are not added up to a score, because each rests on a condition of its own.

    Args:
        command: The shell command that repeats the report.
    """
    title = title_of(fleet, chapters)
    style = Path(__file__).with_name("page.css").read_text(encoding="utf-8")
    tiles = "".join(
        f'<a href="#about-{each.name}"><span>{escape(each.answer.question)}</span>'
        f"<b>{escape(each.answer.figure)}</b><span>{escape(each.answer.figure_label)}</span></a>"
        for each in chapters
    )
    claims = [(each.name, claim) for each in chapters for claim in each.answer.claims]
    claims.sort(key=lambda pair: pair[1].by == "its critics")
    verdicts = html.section("The claims about SpaceX's fleet", *(_claim(*pair) for pair in claims))
    origins = "".join(f"<li>{_badge(name)} {escape(text)}</li>" for name, text in ORIGINS.items())
    return html.page(
        title,
        f"<style>\n{style}</style>",
        f"<h1>{escape(title)}</h1>",
        f'<p class="lead">{PURPOSE}</p>' if fleet.is_filed else "",
        f'<p class="{"facts" if fleet.is_filed else "lead"}">'
        f"{escape(description_of(fleet, chapters))}</p>",
        f'<nav class="tiles">{tiles}</nav>',
        f'<div id="claims">{verdicts}</div>',
        *map(_chapter, chapters),
        html.section(
            "Check it yourself",
            html.paragraph(f"The orbits are those of {fleet.name} ({fleet.source})."),
            html.paragraph("Every assumption is marked with its origin:"),
            f'<ul class="origins">{origins}</ul>',
            html.paragraph("To change one, put its key in a TOML file and add --assumptions FILE:"),
            f"<pre>{escape(command)}</pre>",
        ),
        f"<footer>Computed by meshsim {escape(installed_version())}. The models are simple, and "
        "no operator has confirmed their inputs.</footer>",
    )


def _prose(text: str) -> str:
    """Escape a text, and keep each number on one line with its unit."""
    return _SPACE_BEFORE_UNIT.sub("&nbsp;", escape(text))


def _claim(chapter: str, claim: Claim) -> str:
    return (
        f'<div class="claim"><div><a href="#about-{chapter}">{escape(claim.claim)}</a>'
        f"<small>source: {CLAIMANTS[claim.by]}</small></div>"
        f'<div><span class="{claim.verdict.replace(" ", "-")}">{_MARKS[claim.verdict]} '
        f"{claim.verdict}</span> {_prose(claim.condition)}</div>"
        f"<div>{_prose(claim.reason)}</div></div>"
    )


def _chapter(chapter: Chapter) -> str:
    answer = chapter.answer
    return (
        f'<section id="about-{chapter.name}" class="chapter"><h2>{escape(answer.question)}</h2>'
        f'<p class="lead">{_prose(answer.text)}</p><div class="panels">{_panels(answer)}</div>'
        f"{_assumptions(chapter.assumptions)}</section>"
    )


def _panels(answer: Answer) -> str:
    """Lay out figures, tables and notes in two columns, with the notes in any free space."""
    tables = [table for table in answer.tables if table.rows]
    contents = [*map(html.figure, answer.plots), *map(_table, tables)]
    shapes = ["wide" if plot.wide else "half" for plot in answer.plots]
    shapes += ["wide" if len(table.header) > WIDE_COLUMNS else "half" for table in tables]
    if answer.notes:
        if shapes == ["half", "half"] and len(tables) == 1:
            rows = len(tables[0].rows)
            if rows not in ROWS_BESIDE_FIGURE:  # The notes go below the shorter of the two.
                shapes[0 if rows < ROWS_BESIDE_FIGURE.start else 1] = "tall"
        notes = "".join(f"<li>{_prose(note)}</li>" for note in answer.notes)
        contents.append(f'<h3>Method and limits</h3><ul class="notes">{notes}</ul>')
        shapes.append("half" if shapes.count("half") % 2 else "wide")
    return "".join(
        f'<div class="{shape}">{content}</div>'
        for shape, content in zip(shapes, contents, strict=True)
    )


def _table(table: AnswerTable) -> str:
    hidden = len(table.rows) - ROWS_SHOWN
    return (
        f'<h3>{escape(table.title)}</h3><div class="numbers">'
        f"{html.table(table.header, table.rows[:ROWS_SHOWN])}</div>"
        + (html.paragraph(f"{hidden:,} more rows are in the CSV files.") if hidden > 0 else "")
    )


def _badge(origin: Origin, text: str = "") -> html.Markup:
    return html.Markup(f'<span class="badge {origin}">{text or ORIGIN_LABELS[origin]}</span>')


def _assumptions(assumptions: Sequence[Assumption]) -> str:
    if not assumptions:
        return ""
    origins = [each.origin for each in assumptions]
    counts = " ".join(
        _badge(origin, f"{origins.count(origin)} {label}")
        for origin, label in ORIGIN_LABELS.items()
        if origin in origins
    )
    rows = [
        (html.code(each.key), each.value, _badge(each.origin), each.meaning) for each in assumptions
    ]
    table = html.table(("Key", "Value", "Origin", "Meaning"), rows)
    return f"<details><summary>Assumptions behind these numbers {counts}</summary>{table}</details>"
