"""Converts a file's bytes to text, handling archives, encodings, line ends and Unicode spaces."""

import io
import json
import re
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from protocols.errors import InputError

_FORTRAN_D = re.compile(r"[Dd](?<=[\d.].)(?=[+-]?\d{1,3}\b)", re.ASCII)
"""Pattern for a D between digits, which may introduce the exponent of a Fortran number."""

_MANTISSA = re.compile(r"(?<![\w.+-])[+-]?(\d*\.\d*|\d,\d+)\Z", re.ASCII)
"""Pattern for a number with a decimal mark at the end of a text."""

_XZ = b"\xfd7zXZ"
"""The magic bytes of a file that is compressed with xz."""

_OTHER_FILES = {
    b"BZh91AY": "packed with bzip2; unpack it",
    _XZ: "packed with xz; unpack it",
    b"7z\xbc\xaf": "packed with 7-Zip; unpack it",
    b"\xd0\xcf\x11\xe0": "an Office document; save it as CSV or plain text",
    b"{\\rtf": "rich text; save it as plain text",
    b"(\xb5/\xfd": "packed with Zstandard; unpack it",
    b"PAR1\x15": "a Parquet file; save it as CSV",
    b"ARROW1\0": "an Arrow or Feather file; save it as CSV",
    b"\xff\xff\xff\xff": "an Arrow stream, or other binary data; save it as CSV",
    b"Obj\x01": "an Avro file; save it as CSV",
    b"\x89HDF": "an HDF5 file; save it as CSV",
    b"\x93NUMPY": "a NumPy file; save it as CSV",
    b"SQLite format 3": "an SQLite database; save the table as CSV",
    **dict.fromkeys((b"\x80\x04", b"\x80\x05"), "a Python pickle; save it as CSV"),
    b"%PDF": "a PDF document, not plain text",
}
"""The magic bytes of unsupported file types, each with the advice for the error message."""

_BLANKS = "\xa0\u2007\u2009\u202f\u3000"
"""The no-break and other Unicode spaces that are treated as ordinary spaces."""

_UNSEEN = "\ufeff\u200b"
"""The invisible characters that are removed: the byte-order mark and the zero-width space."""

_QUOTED_OR_ODD = re.compile(
    r'"""(?:[^\\]|\\.)*?"{3,5}|' + r"'{3}.*?'{3,5}|" + r""""(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*|"""
    f"([{_BLANKS}{_UNSEEN}])",
    re.DOTALL,
)
"""Pattern for a TOML or JSON string or comment, or else, in group 1, one unusual space
character.
"""


class Document(NamedTuple):
    """The decoded text of a file, with the file's name."""

    file: str
    text: str


def unpack(data: bytes, file: str, bytes_max: int) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each file in a gzip, xz or zip archive, or of the file.

    Raises:
        InputError: "unreadable-file" if the archive is damaged or an Office document, or if the
            unpacked content exceeds `bytes_max` in total.
    """
    parts = (
        _members(data, file, bytes_max)
        if data.startswith((b"\x1f\x8b", b"PK\x03\x04", _XZ))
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
    import zipfile  # imported lazily because it takes 10 ms

    try:
        if data.startswith(_XZ):
            yield file, _from_xz(data, bytes_max + 1)
            return
        if not data.startswith(b"PK"):
            yield file, gzip.GzipFile(fileobj=io.BytesIO(data)).read(bytes_max + 1)
            return
        archive = zipfile.ZipFile(io.BytesIO(data))
        if {"[Content_Types].xml", "mimetype"}.intersection(archive.namelist()):
            raise InputError(
                "unreadable-file", f"{file} is an Office document; save it as CSV or plain text"
            )
        for name in sorted(archive.namelist()):
            if name.rpartition("/")[2][:1] not in ("", "."):  # skip folders and hidden macOS files
                with archive.open(name) as member:
                    yield f"{file}/{name}", member.read(bytes_max + 1)
    except (OSError, EOFError, ValueError, RuntimeError, zlib.error, zipfile.BadZipFile) as error:
        raise InputError("unreadable-file", f"cannot unpack {file}: {error}") from None


def _from_xz(data: bytes, size: int) -> bytes:
    """Return the first `size` bytes of xz data, or raise ValueError if it cannot be unpacked."""
    try:
        import lzma
    except ImportError:
        raise ValueError("this Python was built without xz; unpack the file") from None
    try:
        return lzma.LZMAFile(io.BytesIO(data)).read(size)
    except lzma.LZMAError as error:
        raise ValueError(error) from None


def decode(data: bytes, file: str) -> Document:
    """Decode a file's bytes to text with Unix line endings and no byte-order mark.

    The file must be in UTF-8, UTF-16 or UTF-32.

    Raises:
        InputError: "unreadable-file" if the data is not text or cannot be decoded.
    """
    for start, what in _OTHER_FILES.items():
        if data.startswith(start):
            raise InputError("unreadable-file", f"{file} is {what}")
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        message = f"{file} line {line} is not {error.encoding.upper()}; save it as UTF-8"
        raise InputError("unreadable-file", message) from None
    text = text.lstrip("\ufeff").rstrip("\x00\x1a")  # DOS end-of-file padding
    if "\x00" in text:
        raise InputError(
            "unreadable-file", f"{file} is not text; only gzip, xz and zip archives are supported"
        )
    return Document(file, re.sub(r"\r\r?\n|\r", "\n", text) if "\r" in text else text)


def plain_blanks(text: str) -> str:
    """Replace Unicode spaces with ordinary ones, and remove zero-width spaces and byte-order marks.

    Byte-order marks occur in the middle of a text when files have been concatenated.
    """
    for odd in () if text.isascii() else _BLANKS + _UNSEEN:
        text = text.replace(odd, " " * (odd in _BLANKS))
    return text


def plain_blanks_outside_quotes(text: str) -> str:
    """Normalise Unicode spaces in TOML or JSON text, leaving strings and comments unchanged."""
    if text.isascii():
        return text
    return _QUOTED_OR_ODD.sub(lambda found: plain_blanks(found[1]) if found[1] else found[0], text)


def plain_exponents(text: str) -> str:
    """Rewrite Fortran's double-precision numbers, such as `-5.04D+03`, with an E for the D.

    A number must be a word of its own and have a decimal mark, so `SAT-1D-2` remains a name.
    """

    def rewritten(found: re.Match[str]) -> str:
        before = text[max(0, found.start() - 64) : found.start()]
        return "E" if _MANTISSA.search(before) else found[0]

    return _FORTRAN_D.sub(rewritten, text)


def describe(text: str) -> str:
    """Describe what a text in an unrecognised format appears to be, for use in an error message."""
    first = text.lstrip().partition("\n")[0].strip()[:100]
    if is_web_page(text):
        title = re.search(r"<title[^>]*>([^<]{1,100})", text, re.IGNORECASE)
        return (
            f"it is a web page ({title[1].strip() if title else first}): download the data itself"
        )
    if first.startswith(("GP data has not updated", "No GP data found", "Invalid query")):
        return f"it is a notice from CelesTrak instead of data: {first!r}"
    return f"it begins with {first!r}" if first else "it is empty"


def is_web_page(text: str) -> bool:
    """Return whether a text looks like HTML, judging by its first 1,024 characters."""
    return re.search(r"(^|>)\s*<(!doctype html|html)[\s>]", text[:1_024], re.IGNORECASE) is not None
