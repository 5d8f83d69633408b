"""Agreement among the daemons of a mesh on the version of the sky rules that they plan with.

The sky rules (`meshd/sky/rules.py`) determine how element files become a constellation and its
links. Release 0.1.0 knows only version 1. While any member lacks version 2, all members use version
1. Once all support it, each daemon proposes a switchover instant in its presence record, and the
earliest proposal wins. A new home starts on version 2 (written as "since 0"), and a home left by
release 0.1.0 starts on version 1.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import trio

from meshd.adapters.atomic_file import write_atomically
from meshd.adapters.lost_store import STORE
from meshd.core import Note, SkyRulesChanged
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.sky.element_schedule import TICK_NS
from meshd.sky.timescale import format_time
from protocols.errors import MeshError
from protocols.features import ACCELERATOR, NODE_FEATURES, PLATFORM, PYTHON, SKY_RULES_2, STREAMS
from protocols.types import SECOND, Instant

STATE = "sky-rules"
"""Name of the file in the daemon's home that stores the agreed switchover to sky rules 2."""

REVIEW_S = 0.5
"""Interval at which a daemon rechecks which sky rules the other members support."""

_SINCE = re.compile(re.escape(SKY_RULES_2) + r"@([0-8]?[0-9]{1,9})")
"""Pattern of the presence feature that gives a node's switchover to sky rules 2, in Unix
seconds.
"""


def agreed_since(
    own: Instant | None, others: Iterable[tuple[str, ...]], now: Instant
) -> Instant | None:
    """Return the instant at which the mesh switches to version 2 of the sky rules.

    Args:
        own: This node's current value for that instant, or None if it has none.
        others: The features that each of the other members advertises.
        now: The current mission time.

    Returns:
        None if some member does not support version 2. Otherwise the earliest nonzero instant that
            any node has published; failing that, 0 if some node has always used version 2, or else
            a new proposal at the second tick from now.
    """
    published = {own}
    for features in dict.fromkeys(others):
        if SKY_RULES_2 not in features:
            return None
        published.update(map(_since_in, features))
    # Leave at least one whole tick for the proposal to spread and for new plans to be built.
    proposal = 0 if 0 in published else (now // TICK_NS + 2) * TICK_NS
    return min(filter(None, published), default=proposal)


def _since_in(feature: str) -> Instant | None:
    found = _SINCE.fullmatch(feature)
    return int(found[1]) * SECOND if found else None


def _feature(since: Instant) -> str:
    return f"{SKY_RULES_2}@{since // SECOND}"


def features_with(source: PlanSource | None, offered: Iterable[str]) -> tuple[str, ...]:
    """Return the features that a daemon advertises: its release's, its sky rules' and `offered`."""
    return (*_features_by_rules(source), STREAMS, *offered)


def _features_by_rules(source: PlanSource | None) -> tuple[str, ...]:
    """Return the basic node features, adjusted for the sky rules that this node supports.

    A node started with `--link rules=1` does not advertise version 2, which keeps its whole mesh on
    version 1.
    """
    if source is not None and source.policy.rules == 1:
        return tuple(name for name in NODE_FEATURES if name != SKY_RULES_2)
    if source is None or source.first_rules is None or source.updates.rules_since is None:
        return NODE_FEATURES
    return (*NODE_FEATURES, _feature(source.updates.rules_since))


def restore_since(home: Path) -> Instant | None:
    """Return the saved instant of the switchover to sky rules 2, or None if none was agreed.

    A new home gets 0. Call this before opening the store, because a home counts as new if it has no
    store.
    """
    if not (home / STORE).exists():
        _save(home, 0)
        return 0
    with suppress(OSError, UnicodeError):
        return _since_in((home / STATE).read_text("ascii"))
    return None


def _save(home: Path, since: Instant | None) -> None:
    with suppress(MeshError):  # if the disk is full, gossip restores the value after a restart
        write_atomically(home / STATE, b"" if since is None else _feature(since).encode())


async def follow_sky_rules(context: DaemonContext) -> None:
    """Keep this daemon's version of the sky rules in agreement with the mesh, until cancelled.

    The task returns at once if both versions give the same constellation and links.
    """
    source = context.plan_source
    node = context.node
    last = None
    while source is not None and source.first_rules is not None:
        now = context.clock.now()
        updates = source.updates
        others = (
            member.presence.features
            for member in node.router.members.values()
            if member.node != context.me and node.membership.verdict(member.node) != "left"
        )
        since = agreed_since(updates.rules_since, others, now)
        if since != updates.rules_since:
            updates.rules_since = since
            updates.wake()
            context.driver.report(Note("sky-rules", {"message": describe_rules(source, now)}))
            await trio.to_thread.run_sync(_save, context.home, since)
        ids = [
            (
                (await trio.to_thread.run_sync(updates.sky_at, each.sky, now)).digest,
                each.policy.code,
            )
            for each in (source.first_rules, source)
        ]
        machine = (ACCELERATOR, PLATFORM, PYTHON)
        offered = (name for name in node.config.features if name.startswith(machine))
        features = features_with(source, offered)
        if (event := SkyRulesChanged(features, tuple(ids))) != last:
            context.driver.post(last := event)
        await trio.sleep(REVIEW_S)


def describe_rules(source: PlanSource, now: Instant) -> str:
    """Describe the version of the sky rules in effect and any planned switch, for the status."""
    since = source.updates.rules_since if source.first_rules else 0
    if since is None:
        return "rules 1, because some member does not support rules 2"
    return (
        f"rules 1, and 2 from {format_time(since)}"
        if now < since
        else f"rules {source.policy.rules}"
    )
