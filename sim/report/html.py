"""Builds self-contained HTML pages, with the styles, plots and dashboard all inline."""

from collections.abc import Iterable, Sequence
from html import escape
from itertools import groupby
from pathlib import Path
from typing import Literal

from meshd.dashboard.page import content_policy
from sim.report.plotting import Plot, svg_of
from sim.report.units import format_number

_STYLE = Path(__file__).with_name("page.css")
"""Path of the style sheet that is embedded in every page."""


def page(title: str, *parts: str) -> str:
    """Return a complete HTML document whose body consists of the HTML fragments `parts`."""
    head = (
        '<meta charset="utf-8">'
        f'<meta http-equiv="Content-Security-Policy" content="{content_policy()}">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>{escape(title)}</title>"
        f"<style>\n{_STYLE.read_text(encoding='utf-8')}</style>"
    )
    body = "\n".join(parts)
    return f'<!doctype html>\n<html lang="en"><head>{head}</head>\n<body>\n{body}\n</body></html>\n'


def section(title: str, *parts: str) -> str:
    """Return an HTML section with a heading and the given fragments, or "" if all are empty."""
    body = "\n".join(part for part in parts if part)
    return f"<section><h2>{escape(title)}</h2>\n{body}\n</section>" if body else ""


def paragraph(text: str) -> str:
    return f"<p>{escape(' '.join(text.split()))}</p>"


def question_block(question: str, method: str, expectation: str) -> str:
    """Return HTML that shows a scenario's question, method and expectation side by side."""
    parts = (("Question", question), ("Method", method), ("Expectation", expectation))
    cells = [f"<div><h3>{title}</h3>{paragraph(text)}</div>" for title, text in parts if text]
    return f'<div class="asked">{"".join(cells)}</div>' if cells else ""


def key_figures(rows: Iterable[tuple[str, str, str]]) -> str:
    """Return HTML tiles for the headline metrics, each given as (heading, value, unit)."""
    items = "".join(
        f"<div><dt>{escape(title)}</dt><dd>{escape(value)} <small>{escape(unit)}</small></dd></div>"
        for title, value, unit in rows
    )
    return f'<dl class="key">{items}</dl>'


def table(header: Sequence[str], rows: Iterable[Sequence[str | float]]) -> str:
    """Return an HTML table, or "" if there are no rows.

    Numbers are formatted and right-aligned. Strings are escaped unless they are of type `Markup`.
    """
    lines = [_row(row) for row in rows]
    if not lines:
        return ""
    head = "".join(f"<th>{escape(title)}</th>" for title in header)
    return (
        f'<div class="scroll"><table><thead><tr>{head}</tr></thead>'
        f"<tbody>{''.join(lines)}</tbody></table></div>"
    )


class Markup(str):
    """A string that is already HTML, and which `table` therefore does not escape."""

    __slots__ = ()


class Number(str):
    """A number that is already formatted, and which `table` aligns like other numbers."""

    __slots__ = ()


def code(text: str) -> Markup:
    return Markup(f"<code>{escape(text)}</code>")


def verdict(met: bool, yes: str, no: str) -> Markup:
    """Return HTML with a green tick and the text `yes` if `met`, else a red cross and `no`."""
    mark, text, colour = ("✓", yes, "good") if met else ("✗", no, "bad")
    return Markup(f'<span class="{colour}">{mark} {escape(text)}</span>')


def notice(kind: Literal["failed", "warned"], title: str, items: Iterable[str]) -> str:
    """Return HTML for a framed box with a title and a list, which is meant to be seen first.

    Items are escaped unless they are of type `Markup`.
    """
    listed = "".join(
        f"<li>{item if isinstance(item, Markup) else escape(item)}</li>" for item in items
    )
    body = f"<h2>{escape(title)}</h2><ul>{listed}</ul>"
    return f'<div class="notice {kind}" role="alert">{body}</div>'


def figures(plots: Iterable[Plot]) -> str:
    """Return HTML for plots with their titles and captions.

    Plots that are not marked as wide are laid out in two columns if the window has room.
    """
    runs = groupby(plots, key=lambda plot: plot.wide)
    return "\n".join(
        f'<div class="{"wide" if wide else "narrow"}">{"".join(map(figure, run))}</div>'
        for wide, run in runs
    )


def figure(plot: Plot) -> str:
    """Return HTML for one plot with its title, caption and note."""
    note = f" <strong>{escape(plot.note)}</strong>" if plot.note else ""
    return (
        f'<figure id="{escape(plot.name)}"><h3>{escape(plot.title)}</h3>'
        f"<figcaption>{escape(plot.caption)}{note}</figcaption>"
        f'<div class="scroll">{svg_of(plot.paint, plot.name, plot.size)}</div></figure>'
    )


def _row(row: Sequence[str | float]) -> str:
    cells = []
    for cell in row:
        if isinstance(cell, Number):
            cells.append(f'<td class="n">{escape(cell)}</td>')
        elif isinstance(cell, Markup):
            cells.append(f"<td>{cell}</td>")
        elif isinstance(cell, str):
            cells.append(f"<td>{escape(cell)}</td>")
        else:
            cells.append(f'<td class="n">{escape(format_number(cell))}</td>')
    return f"<tr>{''.join(cells)}</tr>"
