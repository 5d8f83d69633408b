"""Escapes untrusted text from users and other nodes, with one function for each kind of output.

HTML pages use `html.escape` instead. `tests/tidy` checks that all text written to a terminal, a
spreadsheet or XML passes through this module.
"""

import html
import re
from collections.abc import Iterable, Iterator

from protocols.errors import InputError

_CONTROLS = "\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff"
"""A regex class of control codes, line separators, bidi overrides, surrogates and noncharacters."""

_CONTROL = re.compile(f"[{_CONTROLS}]")
"""Pattern for one character that is unsafe to print on a terminal."""

_CONTROL_IN_TEXT = re.compile(f"(?![\n\t]|\r\n)[{_CONTROLS}]")
"""Pattern for one character that is unsafe to print, other than a line ending or a tab."""

_NOT_IN_PLAN = re.compile(rf"[{_CONTROLS}\ufeff\u200b]|[^\S ]|^ | $|\\(?=u[0-9a-f]{{4}})")
"""Pattern for what must be escaped in a name in a contact plan file.

This covers control codes, the unusual and invisible spaces that readers change, a space at either
end, and a backslash that would be read as the start of an escape.
"""

_NOT_IN_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
"""Pattern for one character that XML 1.0 does not allow, even as a character reference."""

_NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", re.ASCII)
"""Pattern for a decimal number, which is safe in a spreadsheet even if it starts with a sign."""


def for_terminal(text: str, *, lines: bool = False) -> str:
    """Return the text with control characters replaced by visible backslash escapes.

    Args:
        text: Untrusted text that will be printed.
        lines: Whether to keep line endings and tabs. By default the result is a single line.
    """
    return (_CONTROL_IN_TEXT if lines else _CONTROL).sub(_spelt_out, text)


def json_for_terminal(json: str) -> str:
    """Return equivalent JSON text in which all characters unsafe for a terminal are escaped.

    JSON encoders only have to escape the control codes below U+0020.
    """
    return _CONTROL.sub(_numbered, json)


def for_xml(text: str) -> str:
    """Escape text for use as XML content or as an attribute value.

    Characters that XML 1.0 does not allow are replaced by visible backslash escapes.
    """
    escaped = html.escape(_NOT_IN_XML.sub(_spelt_out, text))
    return escaped.translate({code: f"&#{code};" for code in b"\t\n\r"})


def for_comment(text: str) -> str:
    """Return the text as one comment line of TOML, with "?" for each unprintable character."""
    return "# " + "".join(each if each.isprintable() else "?" for each in text)


def for_sheet(cell: str) -> str:
    """Prefix a cell with an apostrophe if a spreadsheet would evaluate it as a formula.

    This is OWASP's defence against CSV injection. Signed numbers are left unchanged.
    """
    is_formula = cell.lstrip().startswith(("=", "+", "-", "@")) or cell.startswith(("\t", "\r"))
    return f"'{cell}" if is_formula and not _NUMBER.fullmatch(cell) else cell


def csv_lines(
    header: Iterable[str], rows: Iterable[Iterable[object]], ending: str = "\n"
) -> Iterator[str]:
    """Yield the lines of a CSV table, of which the first is the header.

    All text passes through `for_sheet` and is quoted, so that a spreadsheet that splits at
    semicolons keeps it in one cell. Numbers and plain column names have no quotes. None and "" are
    empty fields, which Python's own writer would quote even in a column of numbers.
    """
    names = (name if re.fullmatch(r"\w[\w.-]*", name) else _csv_field(name) for name in header)
    yield ",".join(names) + ending
    for row in rows:
        yield (",".join(map(_csv_field, row)) or '""') + ending  # Readers skip an empty line.


def _csv_field(cell: object) -> str:
    if cell is None:
        return ""
    if hasattr(cell, "__float__") and not isinstance(cell, (str, bytes)):
        return str(cell)
    text = for_sheet(str(cell)).replace('"', '""')
    return f'"{text}"' if text else ""


def for_plan(name: str) -> str:
    """Escape a name for a line-oriented contact plan file. `from_plan` reverses this."""
    return _NOT_IN_PLAN.sub(_numbered, name)


def from_plan(text: str) -> str:
    """Return the original form of a name that `for_plan` has escaped."""
    return re.sub(r"\\u(?!d[89a-f])([0-9a-f]{4})", lambda found: chr(int(found[1], 16)), text)


def for_header(value: str, source: str) -> str:
    """Strip surrounding whitespace from an HTTP header value, and check that it can be sent.

    Args:
        value: The value of the header.
        source: Where the value came from, for the error message.

    Raises:
        InputError: "bad-config" if the value is not printable ASCII, since HTTP has no escapes.
    """
    value = value.strip()
    if not (value.isascii() and value.isprintable()):
        message = f"{source} has a line break or another invalid character; copy it as one line"
        raise InputError("bad-config", message)
    return value


def _spelt_out(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


def _numbered(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"
