"""From the bytes of a file to its text: archives, encodings, line ends and odd blanks."""

from __future__ import annotations

import codecs
import io
import re
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from protocols.errors import InputError

_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16's, with which it begins
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8"),
)
_OTHER_FILES = {
    b"BZh91AY": "packed with bzip2; unpack it",
    b"\xfd7zXZ": "packed with xz; unpack it",
    b"7z\xbc\xaf": "packed with 7-Zip; unpack it",
    b"\xd0\xcf\x11\xe0": "an Office document; save it as CSV or plain text",
    b"{\\rtf": "rich text; save it as plain text",
    b"%PDF": "a PDF document, not plain text",
}
_DECLARED = re.compile(rb"""\s*<\?xml[^>]*?encoding\s*=\s*["']([\w.:-]+)""")
_BLANKS = "\xa0\u2007\u2009\u202f\u3000"
_UNSEEN = "\ufeff\u200b"
_QUOTED_OR_ODD = re.compile(
    r'"""(?:[^\\]|\\.)*?"{3,5}|' + r"'{3}.*?'{3,5}|" + r""""(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*|"""
    f"([{_BLANKS}{_UNSEEN}])",
    re.DOTALL,
)


class Document(NamedTuple):
    """A text, the name of its file, and what its owner should know of how it was read."""

    file: str
    text: str
    warning: str = ""


def unpack(data: bytes, file: str, bytes_max: int) -> Iterator[tuple[str, bytes]]:
    """The files in gzip or zip, or the file itself. Raises InputError "unreadable-file"."""
    parts = (
        _members(data, file, bytes_max)
        if data.startswith((b"\x1f\x8b", b"PK\x03\x04"))
        else [(file, data)]
    )
    size = 0
    for name, content in parts:
        size += len(content)
        if size > bytes_max:
            raise InputError("unreadable-file", f"{file} is larger than {bytes_max} bytes")
        yield name, content


def _members(data: bytes, file: str, bytes_max: int) -> Iterator[tuple[str, bytes]]:
    import gzip
    import zipfile  # 10 ms

    try:
        if not data.startswith(b"PK"):
            yield file, gzip.GzipFile(fileobj=io.BytesIO(data)).read(bytes_max + 1)
            return
        archive = zipfile.ZipFile(io.BytesIO(data))
        if {"[Content_Types].xml", "mimetype"}.intersection(archive.namelist()):
            raise InputError(
                "unreadable-file", f"{file} is an Office document; save it as CSV or plain text"
            )
        for name in sorted(archive.namelist()):
            if name.rpartition("/")[2][:1] not in ("", "."):  # folders, and what macOS adds
                with archive.open(name) as member:
                    yield f"{file}/{name}", member.read(bytes_max + 1)
    except (OSError, EOFError, ValueError, RuntimeError, zlib.error, zipfile.BadZipFile) as error:
        raise InputError("unreadable-file", f"cannot unpack {file}: {error}") from None


def decode(data: bytes, file: str) -> Document:
    """The text, without a byte-order mark and with Unix line ends.

    Raises InputError "unreadable-file".
    """
    for start, what in _OTHER_FILES.items():
        if data.startswith(start):
            raise InputError("unreadable-file", f"{file} is {what}")
    encoding = _encoding_of(data)
    warning = ""
    try:
        text = data.decode(encoding)
    except LookupError:
        message = f"{file} declares the unknown encoding {encoding!r}; save it as UTF-8"
        raise InputError("unreadable-file", message) from None
    except UnicodeError as error:
        line = data.count(b"\n", 0, getattr(error, "start", 0)) + 1
        warning = f"{file} line {line} is not {encoding.upper()}"
        if encoding != "utf-8":
            raise InputError("unreadable-file", f"{warning}: is it cut short?") from None
        text = data.removeprefix(codecs.BOM_UTF8).decode("cp1252", "replace")
        warning += ": the file is read as Windows-1252; check its names, and save it as UTF-8"
    text = text.lstrip("\ufeff").rstrip("\x00\x1a")  # the end of a file under DOS
    if "\x00" in text:
        raise InputError(
            "unreadable-file", f"{file} is not text; of archives, gzip and zip are read"
        )
    return Document(file, re.sub(r"\r\r?\n|\r", "\n", text) if "\r" in text else text, warning)


def _encoding_of(data: bytes) -> str:
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    head = data[:256]
    for high, low, encoding in (
        (head[1::2], head[::2], "utf-16-le"),
        (head[::2], head[1::2], "utf-16-be"),
    ):
        if high.count(0) - low.count(0) > max(1, len(head) // 4):
            return encoding
    declared = _DECLARED.match(head)
    name = declared[1].decode().lower() if declared else "utf-8"
    return "utf-8" if name.startswith("utf") else name  # what was read as ASCII is no UTF-16


def plain_blanks(text: str) -> str:
    """No-break spaces as blanks, and without the marks that joined files have in their middle."""
    for odd in () if text.isascii() else _BLANKS + _UNSEEN:
        text = text.replace(odd, " " * (odd in _BLANKS))
    return text


def plain_blanks_outside_quotes(text: str) -> str:
    """The same for TOML and JSON, whose strings stay as they are."""
    if text.isascii():
        return text
    return _QUOTED_OR_ODD.sub(lambda found: plain_blanks(found[1]) if found[1] else found[0], text)


def describe(text: str) -> str:
    """What a text in no known format seems to be, for a message."""
    first = text.lstrip().partition("\n")[0].strip()[:100]
    if is_web_page(text):
        title = re.search(r"<title[^>]*>([^<]{1,100})", text, re.IGNORECASE)
        return (
            f"it is a web page ({title[1].strip() if title else first}): download the data itself"
        )
    if first.startswith(("GP data has not updated", "No GP data found", "Invalid query")):
        return f"it is a notice of CelesTrak instead of data: {first!r}"
    return f"it begins with {first!r}" if first else "it is empty"


def is_web_page(text: str) -> bool:
    return re.search(r"(^|>)\s*<(!doctype html|html)[\s>]", text[:1_024], re.IGNORECASE) is not None
