"""The procedure for each request about jobs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from meshd.core.answers import RequestResult
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure

PROCEDURES: dict[type, Callable[[RequestContext, Any], Procedure[RequestResult]]] = {}
"""The procedure for each type of `JobRequest`."""
