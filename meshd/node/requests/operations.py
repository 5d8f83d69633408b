"""The procedure for each request about standing jobs, services, outages and drains."""

from collections.abc import Callable
from typing import Any

from meshd.core.answers import RequestResult
from meshd.core.operator_requests import (
    AskService,
    CancelOutages,
    EndDrain,
    PlanOutage,
    ReleaseStanding,
    RemoveStanding,
    StartDrain,
    StartService,
    StartStanding,
    StopService,
    StopStanding,
)
from meshd.core.residents import RemoveResident, StartResident, StopResident
from meshd.core.service_calls import CallService, ConfirmLeadership
from meshd.core.started_services import ListStartedServices
from meshd.node.requests import (
    drains,
    outages,
    residents,
    service_calls,
    service_search,
    services,
    standing,
    started_services,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure

PROCEDURES: dict[type, Callable[[RequestContext, Any], Procedure[RequestResult]]] = {
    StartStanding: standing.start,
    StopStanding: standing.stop,
    ReleaseStanding: standing.release,
    RemoveStanding: standing.remove,
    StartResident: residents.start,
    StopResident: residents.stop,
    RemoveResident: residents.remove,
    StartService: services.start,
    AskService: services.ask,
    StopService: services.stop,
    CallService: service_calls.call_service,
    ConfirmLeadership: service_search.confirm_leadership,
    ListStartedServices: started_services.list_started,
    PlanOutage: outages.plan,
    CancelOutages: outages.cancel,
    StartDrain: drains.start,
    EndDrain: drains.end,
}
"""The procedure for each type of request that is not a `JobRequest`."""
