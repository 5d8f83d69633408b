"""`ServiceOutcome`, the answer that a simulated client has had from a service."""

import msgspec


class ServiceOutcome(msgspec.Struct, frozen=True):
    """The outcome so far of an action that asks, shows, updates or stops a service."""

    asked_s: float
    """Time of the request, in seconds since the start."""
    answered_s: float | None = None
    """Time of the answer or refusal, in seconds since the start; None while it is pending."""
    code: str = "pending"
    """Either "ok", "pending" or an error code. The fields below are filled in only with "ok"."""
    turn: int = 0
    """The turn that has applied the request, or for the other actions the latest known turn."""
    entries: tuple[str, ...] = ()
    """The ids of all requests in the state after that turn, oldest first."""
    stored_s: float | None = None
    """Time at which the latest known state was stored, in seconds since the start."""
    leader: str = ""
    """The name of the leading guardian, or "" if none is known."""
    guardians: tuple[str, ...] = ()
    """The names of the service's guardians."""
    is_current: bool = False
    """Whether the answer came from a leader that a majority follows."""
    is_stopped: bool = False
    """Whether the service has ended."""
    answer: str | None = None
    """The line with which the program has answered the request, or None if it has written none."""
    is_forgotten: bool = False
    """Whether the request was applied so long ago that its answer is no longer kept."""
    program: str = ""
    """The id of the update whose program has computed the state, or "" for the first program."""
