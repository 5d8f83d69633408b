"""Defines a row of the limits page."""

from typing import NamedTuple


class Limit(NamedTuple):
    """One row of the limits page: a limit that users can reach."""

    what: str
    """Description of the quantity that is limited."""
    name: str
    """The constant as `package:NAME`, such as `meshd.network:HELD_MAX`, in any module of it."""
    unit: str = ""
    """Unit of the constant, such as "bytes" or "ns"; empty for a count."""
    refusal: str = ""
    """The error code reported when the limit is exceeded; empty if there is none."""
