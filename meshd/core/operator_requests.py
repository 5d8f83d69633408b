"""The requests about standing jobs, services, outages and drains. Recordings store the tags."""

from __future__ import annotations

from typing import TypeAlias

import msgspec


class EndDrain(msgspec.Struct, frozen=True, tag="EndDrain"):
    """A request that a drained node accept work again."""


OperatorRequest: TypeAlias = EndDrain
"""Any request that is not about an ordinary job."""
