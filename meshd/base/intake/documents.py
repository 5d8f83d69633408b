"""Reads and writes TOML, and reports all errors of a document at once, each with its line.

`tomllib` parses the text, but keeps no positions, so `key_lines` finds them in a second pass.
`tomlkit` writes. It takes 20 ms to import, so only the functions that write import it.
"""

import json
import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from meshd.base.escaping import for_comment
from meshd.base.intake.key_faults import dotted, shape_faults, with_units_as_numbers
from protocols.faults import KeyFault, KeyPath

FAULTS_MAX = 50
"""Maximum number of errors listed for one document."""

_TOKEN = (
    r'(?s)"""(?:[^\\]|\\.)*?"{3,5}|\'{3}.*?\'{3,5}|"(?:[^"\\]|\\.)*"|\'[^\']*\'|#[^\n]*'
    r"""|[\n{}\[\],=:]|[^\s{}\[\],=:."'#]+"""
)
"""Pattern for a string, a comment, a newline, a mark or a bare word of TOML or JSON."""

_SYNTAX_ADVICE = {
    r"^\s*```": "remove the lines of the Markdown fence",
    "[\u2018\u2019\u201c\u201d\u201e]": "replace the typographic quotes with straight ones",
    r'"[^"]*\\': "write a text that has backslashes in single quotes",
    r"^\s*(//|;)": "a comment begins with #",
    r"^\s*[\w.-]+\s*:": "write KEY = VALUE",
    r"=\s*(True|TRUE|False|FALSE)\b": "write true and false in lower case",
    r"=\s*-?\d+,\d": "write a number with a decimal point, and without commas",
    r"^[^=]*=\s*(?!true|false)[\d./~]*[^\W\d_]": "put a text in quotes",
}
"""The advice for a line with a syntax error, by the first pattern that the line matches."""


class DocumentError(ValueError):
    """The errors of a document, one on each line. The reader of a format adds its error code."""


@dataclass(frozen=True, slots=True)
class ParsedDocument:
    """The data of a TOML or JSON file, with the line of each key."""

    data: dict[str, Any]
    lines: dict[str, int] = field(default_factory=dict)
    """The line of each key path, such as `timeline[2].at`. Data from a program has none."""
    source: str = ""
    """The name that begins each error message, which is normally the file's path."""
    is_terse: bool = False
    """Whether errors begin with `FILE:3`, as those of scripts do, instead of `FILE, line 3`."""

    def line(self, path: str) -> int | None:
        """Return the line of a key path or of its nearest enclosing key, or None."""
        while path and path not in self.lines:
            path = path[: max(path.rfind("."), path.rfind("["), 0)]
        return self.lines.get(path)

    def convert[Record](self, kind: type[Record]) -> Record:
        """Return the data as a record.

        Raises:
            DocumentError: If any key is unknown, is missing or has an invalid value.
        """
        data = with_units_as_numbers(self.data, kind)
        self.check(shape_faults(data, kind))
        return msgspec.convert(data, kind)

    def check(self, faults: Iterable[KeyFault]) -> None:
        """Raise a `DocumentError` that lists the faults, if there are any."""
        if report := self.report(faults):
            raise DocumentError(report)

    def report(self, faults: Iterable[KeyFault]) -> str:
        """Format faults one per line, in the order of the file. Those without a line come first."""
        placed = [(self.line(dotted(fault.place)), fault.message) for fault in faults]
        placed = sorted(dict.fromkeys(placed), key=lambda row: row[0] or 0)
        lines = [self.located(line, message) for line, message in placed[:FAULTS_MAX]]
        more = [f"and {len(placed) - FAULTS_MAX} more"] if len(placed) > FAULTS_MAX else []
        return "\n".join([*lines, *more])

    def located(self, line: int | None, message: str) -> str:
        """Return a message that begins with the source and the line, as far as they are known."""
        if self.source and line and self.is_terse:
            return f"{self.source}:{line}: {message}"
        location = ", ".join(filter(None, (self.source, f"line {line}" if line else "")))
        return f"{location}: {message}" if location else message


def parse_toml(text: str, source: str = "", *, is_terse: bool = False) -> ParsedDocument:
    """Parse TOML text. The other arguments are those of `ParsedDocument`.

    Raises:
        DocumentError: For the first syntax error, after which the text has no certain meaning.
    """
    try:
        return ParsedDocument(tomllib.loads(text), key_lines(text), source, is_terse)
    except (ValueError, RecursionError) as error:
        line, reason = _syntax_fault(text, str(error))
    empty = ParsedDocument({}, {}, source, is_terse)
    raise DocumentError(empty.located(line, f"it is not TOML: {reason}"))


def toml_with_float_texts(text: str) -> dict[str, Any]:
    """Return the data of valid TOML text, with each float as written, without digit separators."""
    return tomllib.loads(text, parse_float=lambda written: written.replace("_", ""))


def _syntax_fault(text: str, error: str) -> tuple[int | None, str]:
    """Return the line of an error of `tomllib`, and its reason with advice on common mistakes."""
    found = re.search(r"(?<=\(at )(?:line (\d+), |(?=end of document))", error)
    if found is None:
        return None, error
    line = int(found[1] or text.rstrip().count("\n") + 1)
    reason = error[0].lower() + error[1 : found.start()] + error[found.end() :]
    if reason.startswith("cannot"):
        return line, f"{reason}; give each key and each table only once"
    written = text.split("\n")[line - 1][:1_000]
    advice = [each for pattern, each in _SYNTAX_ADVICE.items() if re.search(pattern, written)]
    return line, "; ".join([reason, *advice[:1]])


# --- the lines of keys ----------------------------------------------------------------------------


def key_lines(text: str, *, is_json: bool = False) -> dict[str, int]:
    """Return the 1-based line at which each table, key and list item of a valid text begins."""
    scanner = _Scanner(_tokens(text, is_json))
    scanner.advance()
    if is_json:
        scanner.value(())
    else:
        scanner.tables()
    return {dotted(place): line for place, line in scanner.lines.items()}


def _tokens(text: str, is_json: bool) -> Iterator[tuple[str, int]]:
    """Yield each token with its line, except for comments and the newlines of JSON."""
    line = 1
    for token in re.findall(_TOKEN, text):
        if token[0] != "#" and not (is_json and token == "\n"):
            yield token, line
        line += token.count("\n")


class _Scanner:
    """A recursive descent over the tokens of a valid text, which records where each key is."""

    def __init__(self, tokens: Iterator[tuple[str, int]]) -> None:
        self.lines: dict[KeyPath, int] = {}
        self._tokens = tokens
        self._token = ""
        self._line = 0

    def advance(self) -> str:
        """Consume the current token and return it. The token after the last is empty."""
        token = self._token
        self._token, self._line = next(self._tokens, ("", 0))
        return token

    def tables(self) -> None:
        """Scan the headers and assignments of a TOML text."""
        table: KeyPath = ()
        lengths: Counter[KeyPath] = Counter()
        while self._token:
            if self._token in ("\n", "]"):
                self.advance()
            elif self._token == "[":
                table = self._header(lengths)
            else:
                self._pair(table)

    def value(self, place: KeyPath) -> None:
        """Scan a scalar, a list or an inline table."""
        opening = self.advance()
        if opening not in ("[", "{"):
            while self._token not in ("\n", ",", "]", "}", ""):  # A time has several tokens.
                self.advance()
            return
        index = 0
        while self._token not in ("]", "}", ""):
            if self._token in ("\n", ","):
                self.advance()
            elif opening == "{":
                self._pair(place)
            else:
                self.value(self._recorded(place, index))
                index += 1
        self.advance()

    def _header(self, lengths: Counter[KeyPath]) -> KeyPath:
        """Return the table that a header opens. `lengths` counts the items of lists of tables."""
        self.advance()
        adds_item = self._token == "[" and self.advance()
        place: KeyPath = ()
        while self._token not in ("]", ""):
            place = self._key(place)
            if adds_item and self._token == "]":
                lengths[place] += 1
            if lengths[place]:
                place = self._recorded(place, lengths[place] - 1)
        return place

    def _pair(self, place: KeyPath) -> None:
        while self._token not in ("=", ":", ""):
            place = self._key(place)
        self.advance()
        self.value(place)

    def _key(self, place: KeyPath) -> KeyPath:
        try:
            name = json.loads(self._token) if self._token[0] == '"' else self._token.strip("'")
        except ValueError:  # TOML has escapes that JSON lacks.
            (name,) = tomllib.loads(f"{self._token} = 0")
        place = self._recorded(place, name)
        self.advance()
        return place

    def _recorded(self, place: KeyPath, step: str | int) -> KeyPath:
        self.lines.setdefault((*place, step), self._line)
        return (*place, step)


# --- writing --------------------------------------------------------------------------------------


def format_toml(values: Mapping[str, Any], comments: Iterable[str] = ()) -> str:
    """Return values as TOML, below a line for each comment. Tables follow the other keys."""
    import tomlkit

    return "".join(f"{for_comment(each)}\n" for each in comments) + tomlkit.dumps(values)


def edit_toml(text: str, changes: Mapping[str, Any]) -> str:
    """Return TOML text with top-level keys changed, and comments kept. None removes a key."""
    import tomlkit

    document = tomlkit.loads(text)
    for key, value in changes.items():
        if value is None:
            document.pop(key, None)
        else:
            document[key] = value
    return tomlkit.dumps(document)
