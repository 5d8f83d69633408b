"""Sizes of memory and of files, as users write them."""

from __future__ import annotations

import math
import re

from protocols.errors import InputError

BLOCK_BYTES = 4_096
"""Size of a disk block on common file systems. A file takes a whole number of blocks."""

_SIZE = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?) ?(?:([MGT])(?:i?B|i)?)?", re.IGNORECASE)
"""Pattern of a size in a limit: a number, and an optional unit that counts in powers of 1,024."""


def parse_mebibytes(text: str) -> int:
    """Parse a limit such as 512, 512M or 2G into MiB, or raise InputError "bad-size"."""
    if (match := _SIZE.fullmatch(text.strip())) is None:
        raise InputError("bad-size", f"{text!r} is not a size; write 512, 512M or 2G")
    return math.ceil(float(match[1]) * (1 << 10 * "MGT".index((match[2] or "M").upper())))
