"""The procedure for each request about standing jobs, services, outages and drains."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from meshd.core import DrainChanged
from meshd.core.answers import RequestResult
from meshd.core.operator_requests import EndDrain
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure


def _end_drain(context: RequestContext, request: EndDrain) -> Procedure[RequestResult]:
    yield DrainChanged(drained=False)
    return RequestResult()


PROCEDURES: dict[type, Callable[[RequestContext, Any], Procedure[RequestResult]]] = {
    EndDrain: _end_drain,
}
"""The procedure for each type of `OperatorRequest`."""
