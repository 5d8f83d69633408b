"""The permissions that allow each request of the control API and of the libp2p client protocols."""

from dataclasses import dataclass, replace
from typing import Literal, TypeAlias

from meshd.daemon.api.auth import Permission

Subject: TypeAlias = Literal["", "job", "result", "service", "standing job", "model", "executor"]
"""The kind of object that a request is about, or "" if it is about nothing that a user owns."""


@dataclass(frozen=True, slots=True)
class AccessRule:
    """The conditions under which a request is allowed."""

    permissions: tuple[Permission, ...] = ()
    """The permissions of which a token needs one. With none, only the control socket may ask."""
    subject: Subject = ""
    """The kind of object that the request names, starts or lists."""
    is_public: bool = False
    """Whether the request needs no token, because it holds a secret of its own."""
    is_for_programs: bool = False
    """Whether a resident program may ask its own node, about objects that are its own."""


SOCKET_ONLY = AccessRule()
"""The rule of a request that opens ports or reads files as the daemon's user, or has no rule."""

MANAGE = AccessRule(("manage",))
"""The rule of a request that changes the daemon or the mesh."""

ASK_SERVICE = "POST /v1/services/{service}/ask"
"""The only request in which a resident program can reach the work of another user."""

_READ_OWN: tuple[Permission, ...] = ("read", "work")
"""The permissions that show work: `read` that of all users, and `work` the caller's own."""

_CHANGE_OWN: tuple[Permission, ...] = ("manage", "work")
"""The permissions that change work: `manage` that of all users, and `work` the caller's own."""

_REQUESTS: dict[AccessRule, tuple[str, ...]] = {
    AccessRule(_READ_OWN): (
        "GET /v1/status",
        "GET /v1/id",
        "GET /v1/openapi.json",
        "GET /v1/nodes",
        "GET /v1/region",
        "GET /v1/regions",
        "GET /v1/regions/forecast",
        "GET /v1/blobs/{cid}",
        "GET /v1/files",
    ),
    AccessRule(("read",)): (
        "GET /v1/events",
        "GET /metrics",
        "GET /v1/scene",
        "GET /v1/scene/frame",
        "GET /v1/scene/route",
        "GET /v1/scene/pair",
        "GET /v1/faults",
        "GET /v1/peers",
        "GET /v1/position",
        "GET /v1/links",
        "GET /v1/passes",
        "GET /v1/route",
        "GET /v1/zones",
        "GET /v1/table",
        "GET /v1/elements",
        "GET /v1/bootstrap",
        "GET /v1/letters",
        "GET /v1/letters/{letter}",
        "GET /v1/mail",
        "GET /v1/disk",
        "GET /v1/blobs",
        "GET /v1/records",
        "GET /v1/certificates",
        "GET /v1/certificates/{node}/services",
        "GET /v1/outages",
        "GET /v1/outages/catalog",
        "GET /v1/residents",
        "GET /v1/residents/{name}",
        "GET /v1/residents/{name}/logs",
        "GET /v1/residents/{name}/history",
    ),
    MANAGE: (
        "POST /v1/faults",
        "POST /v1/invitations/{invitation}",
        "POST /v1/invitations/{invitation}/reply",
        "POST /v1/elements",
        "POST /v1/records",
        "POST /v1/bootstrap",
        "POST /v1/connect",
        "POST /v1/disconnect",
        "POST /v1/ping",
        "POST /v1/trace",
        "POST /v1/letters",
        "POST /v1/mail/{number:int}/taken",
        "POST /v1/mail/next",
        "POST /v1/blobs/{cid}/keep",
        "POST /v1/drain",
        "POST /v1/certificates",
        "POST /v1/outages",
        "POST /v1/outages/cancel",
        "POST /v1/undrain",
        "POST /v1/restart",
        "POST /v1/stop",
        "POST /v1/files",
        "POST /v1/files/remove",
        "POST /v1/residents",
        "POST /v1/residents/{name}/update",
        "POST /v1/residents/{name}/stop",
        "POST /v1/residents/{name}/remove",
    ),
    AccessRule(_CHANGE_OWN): (
        "POST /v1/region",
        "POST /v1/regions/forecast",
        "POST /v1/jobs/plan",
        "PUT /v1/blobs",
        "POST /v1/blobs/prepare",
        "POST /v1/blobs/{cid}/fetch",
    ),
    AccessRule(_CHANGE_OWN, "job"): (
        "POST /v1/jobs/check",
        "POST /v1/jobs",
        "POST /v1/jobs/run",
        "POST /v1/jobs/{job}/cancel",
        "POST /v1/jobs/remove-ended",
        "POST /v1/jobs/{job}/retry",
    ),
    AccessRule(_READ_OWN, "job"): (
        "GET /v1/jobs",
        "GET /v1/jobs/{job}/start",
        "GET /v1/jobs/{job}",
        "GET /v1/jobs/{job}/explain",
        "GET /v1/jobs/{job}/receipt",
        "GET /v1/jobs/{job}/events",
        "GET /v1/jobs/{job}/logs",
        "GET /v1/jobs/{job}/runs",
        "GET /v1/usage",
    ),
    AccessRule(_READ_OWN, "result"): ("GET /v1/jobs/{job}/result", "GET /v1/jobs/{job}/files"),
    AccessRule(_CHANGE_OWN, "result"): ("POST /v1/jobs/{job}/remove",),
    AccessRule(_READ_OWN, "service"): (
        "GET /v1/services",
        "GET /v1/services/{service}",
        "GET /v1/services/{service}/logs",
        "GET /v1/services/{service}/state",
    ),
    AccessRule(_CHANGE_OWN, "service"): (
        "POST /v1/services",
        "POST /v1/services/check",
        ASK_SERVICE,
        "GET /v1/services/{service}/program",  # Its variables may be secrets.
        "POST /v1/services/{service}/update",
        "POST /v1/services/{service}/check",
        "POST /v1/services/{service}/stop",
        "POST /v1/services/{service}/remove",
    ),
    AccessRule(_READ_OWN, "standing job"): (
        "GET /v1/standing",
        "GET /v1/standing/{name}",
        "GET /v1/standing/{name}/results",
    ),
    AccessRule(_CHANGE_OWN, "standing job"): (
        "POST /v1/standing",
        "POST /v1/standing/check",
        "POST /v1/standing/{name}/release",
        "POST /v1/standing/{name}/stop",
        "POST /v1/standing/{name}/remove",
    ),
    AccessRule(_CHANGE_OWN, "executor"): (
        "POST /v1/executors",
        "POST /v1/executors/{executor}/workers/{worker:int}",
        "POST /v1/executors/{executor}/demand",
        "PUT /v1/executors/{executor}/values",
        "POST /v1/executors/{executor}/values/{cid}/drop",
        "POST /v1/executors/{executor}/close",
    ),
    SOCKET_ONLY: (
        "GET /v1/watches",
        "POST /v1/watches",
        "POST /v1/watches/stop",
        "POST /v1/endpoint",
        "GET /v1/tunnels/exposed",
        "POST /v1/tunnels/exposed",
        "GET /v1/tunnels/saved",
        "POST /v1/tunnels/saved",
        "POST /v1/tunnels/forward",
        "POST /v1/tunnels/proxy",
        "POST /v1/dashboard",
        "POST /v1/dashboard/close",
        "POST /v1/heartbeat",
    ),
    AccessRule(_READ_OWN, "model"): (
        "GET /v1/served",
        "GET /v1/served/{model}",
        "GET /v1/served/{model}/logs",
    ),
    AccessRule(_CHANGE_OWN, "model"): (
        "POST /v1/served",
        "POST /v1/served/check",
        "POST /v1/served/{model}/frames",
        "POST /v1/served/{model}/update",
        "POST /v1/served/{model}/stop",
    ),
    AccessRule(("infer", *_READ_OWN), "model"): ("GET /v1/models", "GET /v1/models/{model:path}"),
    AccessRule(("infer", *_CHANGE_OWN), "model"): (
        "POST /v1/embeddings",
        "POST /v1/chat/completions",
        "POST /v1/completions",
    ),
    AccessRule(("submit",), "job"): ("libp2p Submit",),
    AccessRule((*_READ_OWN, "submit"), "job"): ("libp2p Status",),
    AccessRule((*_READ_OWN, "submit"), "result"): ("libp2p Result",),
    AccessRule(("put",)): ("libp2p Chunk",),
    AccessRule((*_READ_OWN, "submit")): ("libp2p Get",),
    AccessRule(is_public=True): ("libp2p Join",),
}
"""The requests to which each rule applies."""

_PROGRAM_REQUESTS = (
    "GET /v1/peers",
    "GET /v1/position",
    "GET /v1/links",
    "POST /v1/letters",
    "GET /v1/letters",
    "GET /v1/letters/{letter}",
    "GET /v1/mail",
    "POST /v1/mail/next",
    "POST /v1/mail/{number:int}/taken",
    "POST /v1/files",
    "POST /v1/files/remove",
    "POST /v1/heartbeat",
    ASK_SERVICE,
)
"""The requests that a resident program may make, besides those about its own jobs."""


def _is_for_programs(request: str, rule: AccessRule) -> bool:
    """Return whether a resident program may make a request. It can start no lasting work."""
    is_plain_work = "work" in rule.permissions and rule.subject in ("", "job", "result")
    return is_plain_work or request in _PROGRAM_REQUESTS


RULES = {
    request: replace(rule, is_for_programs=_is_for_programs(request, rule))
    for rule, requests in _REQUESTS.items()
    for request in requests
}
"""The rule of each request, by its HTTP method and path template, or by its libp2p message."""


def rule_of(request: str) -> AccessRule:
    """Return the rule of a request. One that was given no rule is closed to all tokens."""
    return RULES.get(request, SOCKET_ONLY)
