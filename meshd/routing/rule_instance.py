"""One node's instance of a routing rule that is a class, with the hooks through which it learns.

Every hook is an optional method. `RuleInstance` calls those that the class has, and validates what
they return. The forwarder drives it on a node, and `OwnRule` does so for `meshsim grade`.
"""

import inspect
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple, Protocol

from meshd.base.intake.functions import UserFunction
from meshd.base.names import did_you_mean
from meshd.base.python_version import signature_of
from meshd.orbits.sky.timescale import format_time
from protocols.bounds import RULE_VALUE_BYTES_MAX
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

PARAMETERS = ("view", "here", "destination")
"""The positional parameters that a user's routing rule must accept."""

HOOKS = {
    "reply": ("view", "here", "neighbour", "destination"),
    "on_hop": ("view", "here", "hop"),
    "announce": ("view", "here", "neighbour"),
    "on_announcement": ("view", "here", "neighbour", "value"),
}
"""The optional methods of a routing class, each with its positional parameters."""

ANNOUNCE_NS = SECOND
"""Interval at which `announce` is called, unless the class has the attribute `announce_ns`."""

ANNOUNCE_RANGE_NS = (10 * MILLISECOND, HOUR)
"""The shortest and the longest interval that a class may set as `announce_ns`."""


class HopReport(NamedTuple):
    """The measurements of one hop that a neighbour has acknowledged, passed to `on_hop`."""

    neighbour: int
    destination: int
    took_ns: Duration
    """Time from when the packet joined the link's queue until it reached the neighbour."""
    queued_ns: Duration
    """The part of `took_ns` for which the packet waited for room in the link's send window."""
    size_bytes: int
    """The size of the payload on the link, including the tag that encryption adds."""
    reply: bytes | None
    """The value that the neighbour's `reply` returned for this packet, if any."""


class _View(Protocol):
    """The part of a `RoutingView` that error messages need."""

    @property
    def names(self) -> tuple[str, ...]: ...

    @property
    def at(self) -> Instant: ...


class RuleInstance:
    """An instance of a user's routing class, with its own copy of the class's module.

    Simulated nodes therefore share no variables, as daemons share none. All methods raise
    InputError "bad-function" if the user's code fails or returns an invalid value.

    Attributes:
        choose: The user's object, which is called like a routing function.
        announce_ns: The interval at which to call `announce`, or None if the class lacks that hook.
    """

    def __init__(self, function: UserFunction, rng: Random) -> None:
        self._function = function
        self.choose = function.load_factory(*PARAMETERS)(rng)
        with function.running("while its hooks were looked up"):
            found = {name: getattr(self.choose, name, None) for name in HOOKS}
            interval_ns = getattr(self.choose, "announce_ns", ANNOUNCE_NS)
        self._hooks = {name: hook for name, hook in found.items() if hook is not None}
        _check_hooks(function, type(self.choose), self._hooks)
        least, most = ANNOUNCE_RANGE_NS
        if not isinstance(interval_ns, int | float) or not least <= interval_ns <= most:
            due = f"a number of nanoseconds from {least:,} to {most:,}"
            raise function.error(f"has announce_ns = {interval_ns!r:.60}; expected {due}")
        self.announce_ns = round(interval_ns) if "announce" in self._hooks else None

    def has(self, hook: str) -> bool:
        """Return whether the class defines one of the `HOOKS`."""
        return hook in self._hooks

    def call(self, hook: str, view: _View, here: int, *arguments: object) -> bytes | None:
        """Call a hook if the class defines it, and return its value for the neighbour, if any."""
        if hook not in self._hooks:
            return None
        with self._function.running(lambda: _when(hook, view, here)):
            value = self._hooks[hook](view, here, *arguments)
        if value is None or hook.startswith("on_"):
            return None
        if not isinstance(value, bytes | bytearray):
            problem = f"returned a value of type {type(value).__name__}"
        elif len(value) > RULE_VALUE_BYTES_MAX:
            problem = f"returned {len(value):,} bytes"
        else:
            return bytes(value)
        due = f"None, or at most {RULE_VALUE_BYTES_MAX} bytes, such as those of struct.pack"
        raise self._function.error(f"{problem} ({_when(hook, view, here)}); expected {due}")


def loop_rescue_of(function: UserFunction, rule: object) -> bool:
    """Return the attribute `loop_rescue` of a user's function or instance, by default True."""
    with function.running("while its loop_rescue was looked up"):
        value = getattr(rule, "loop_rescue", True)
    if not isinstance(value, bool):
        raise function.error(f"has loop_rescue = {value!r:.60}; expected True or False")
    return value


def _when(hook: str, view: _View, here: int) -> str:
    return f"in {hook} at {view.names[here]}, {format_time(view.at)}"


def _check_hooks(function: UserFunction, kind: type, hooks: dict[str, Callable[..., Any]]) -> None:
    """Refuse a hook with the wrong parameters, and one that would never be called or heard."""
    for name, hook in hooks.items():
        try:
            signature_of(hook).bind(*HOOKS[name])
            is_plain = not (inspect.iscoroutinefunction(hook) or inspect.isgeneratorfunction(hook))
        except TypeError, ValueError:
            is_plain = False
        if not is_plain:
            form = f"def {name}(self, {', '.join(HOOKS[name])})"
            raise function.error(f"has a {name} that is not a plain method `{form}`")
    for name in dir(kind):
        if name.startswith("on_") and name not in HOOKS and callable(getattr(kind, name)):
            hint = did_you_mean(name, HOOKS) or f"; the hooks are {', '.join(HOOKS)}"
            raise function.error(f"has a method {name}, which meshd would never call{hint}")
    for sender, hearer in (("reply", "on_hop"), ("announce", "on_announcement")):
        if sender in hooks and hearer not in hooks:
            raise function.error(f"has {sender}, but no method {hearer} to receive its values")
