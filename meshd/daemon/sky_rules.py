"""Agreement among the daemons of a mesh on the version of the sky rules that they plan with.

The sky rules (`meshd/orbits/sky/rules.py`) determine how element files become a constellation and
its links, and that module lists the releases that know each version. While any member lacks a
version, all members use the one before it. Once all support it, each daemon proposes a switchover
instant in its presence record, and the earliest proposal wins. A new home starts on the latest
version (written as "since 0"), and a home left by an earlier release on the version that it used.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import trio

from meshd.core import Note, SkyRulesChanged
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.lost_store import STORE
from meshd.orbits.sky.element_schedule import TICK_NS
from meshd.orbits.sky.timescale import format_time
from protocols.errors import MeshError
from protocols.features import (
    ACCELERATOR,
    JOBS_3,
    NODE_FEATURES,
    PLATFORM,
    PYTHON,
    SKY_RULES_2,
    SKY_RULES_2_ONLY,
    SKY_RULES_3,
    SKY_RULES_3_ONLY,
    SKY_RULES_4,
    SKY_RULES_4_ONLY,
    SKY_RULES_5,
    STREAMS,
    V5,
    V7,
)
from protocols.types import SECOND, Instant

STATE = {2: "sky-rules", 3: "sky-rules-3", 4: "sky-rules-4", 5: "sky-rules-5"}
"""Name of the file in the daemon's home that stores the agreed switchover to each version."""

_NAMES = {2: SKY_RULES_2, 3: SKY_RULES_3, 4: SKY_RULES_4, 5: SKY_RULES_5}
"""The name of each version in the feature that announces a switchover, `NAME@SECONDS`."""

REVIEW_S = 0.5
"""Interval at which a daemon rechecks which sky rules the other members support."""

_SINCE = re.compile(r"(.*)@([0-8]?[0-9]{1,9})")
"""Pattern of the presence feature that gives a switchover. It captures name and Unix seconds."""


def agreed_since(
    own: Instant | None, others: Iterable[tuple[str, ...]], now: Instant, version: int = 2
) -> Instant | None:
    """Return the instant at which the mesh switches to a version of the sky rules.

    Args:
        own: This node's current value for that instant, or None if it has none.
        others: The features that each of the other members advertises.
        now: The current mission time.

    Returns:
        None if some member does not support the version. Otherwise the earliest nonzero instant
            that any node has published; failing that, 0 if some node has always used the version,
            or else a new proposal at the second tick from now.
    """
    published = {own}
    for features in dict.fromkeys(others):
        if _latest_version(features) < version:
            return None
        published.update(_since_in(feature, version) for feature in features)
    # Leave at least one whole tick for the proposal to spread and for new plans to be built.
    proposal = 0 if 0 in published else (now // TICK_NS + 2) * TICK_NS
    return min(filter(None, published), default=proposal)


def _latest_version(features: tuple[str, ...]) -> int:
    """Return the latest version of the sky rules that a node with these features can use."""
    if SKY_RULES_2 not in features:
        return 1
    if JOBS_3 not in features or SKY_RULES_2_ONLY in features:
        return 2
    if V5 not in features or SKY_RULES_3_ONLY in features:
        return 3
    return 5 if V7 in features and SKY_RULES_4_ONLY not in features else 4


def _since_in(feature: str, version: int) -> Instant | None:
    found = _SINCE.fullmatch(feature)
    return int(found[2]) * SECOND if found and found[1] == _NAMES[version] else None


def _feature(version: int, since: Instant) -> str:
    return f"{_NAMES[version]}@{since // SECOND}"


def features_with(source: PlanSource | None, offered: Iterable[str]) -> tuple[str, ...]:
    """Return the features that a daemon advertises: its release's, its sky rules' and `offered`."""
    return (*_features_by_rules(source), STREAMS, *offered)


def _features_by_rules(source: PlanSource | None) -> tuple[str, ...]:
    """Return the basic node features, adjusted for the sky rules that this node supports.

    A node started with an earlier `--link rules=N` disclaims the later versions, which keeps its
    whole mesh on that one.
    """
    if source is None:
        return NODE_FEATURES
    if source.policy.rules == 1:
        return tuple(name for name in NODE_FEATURES if name != SKY_RULES_2)
    if source.policy.rules == 2:
        return (*NODE_FEATURES, SKY_RULES_2_ONLY)
    if source.policy.rules == 3 and source.sky.has_own_satellites:
        return (*NODE_FEATURES, SKY_RULES_3_ONLY)
    if source.policy.rules == 4 or (source.policy.rules == 3 and source.policy.differs_in_rules_5):
        return (*NODE_FEATURES, SKY_RULES_4_ONLY)
    agreed = (_feature(version, at) for version, at in source.switchovers.items() if at is not None)
    return (*NODE_FEATURES, *agreed)


def restore_since(home: Path) -> dict[int, Instant | None]:
    """Return the saved instant of the switchover to each version, or None if none was agreed.

    A new home gets 0. Call this before opening the store, because a home counts as new if it has no
    store.
    """
    is_new = not (home / STORE).exists()
    saved: dict[int, Instant | None] = dict.fromkeys(STATE, 0 if is_new else None)
    for version, file in STATE.items():
        if is_new:
            _save(home, version, 0)
        else:
            with suppress(OSError, UnicodeError):
                saved[version] = _since_in((home / file).read_text("ascii"), version)
    return saved


def _save(home: Path, version: int, since: Instant | None) -> None:
    text = "" if since is None else _feature(version, since)
    with suppress(MeshError):  # if the disk is full, gossip restores the value after a restart
        write_atomically(home / STATE[version], text.encode())


async def follow_sky_rules(context: DaemonContext) -> None:
    """Keep this daemon's version of the sky rules in agreement with the mesh, until cancelled.

    The task returns at once if all versions give the same constellation and links.
    """
    source = context.plan_source
    node = context.node
    last = None
    while source is not None and source.earlier_rules:
        now = context.clock.now()
        updates = source.updates
        others = [
            member.presence.features
            for member in node.cluster.directory.members.values()
            if member.node != context.me and node.membership.verdict(member.node) != "left"
        ]
        for version, own in source.switchovers.items():
            if (since := agreed_since(own, others, now, version)) != own:
                updates.rules_since[version] = since
                updates.wake()
                context.driver.report(Note("sky-rules", {"message": describe_rules(source, now)}))
                await trio.to_thread.run_sync(_save, context.home, version, since)
        ids = [
            (
                (await trio.to_thread.run_sync(updates.sky_at, each.sky, now)).digest,
                each.policy.code,
            )
            for each in (*source.earlier_rules, source)
        ]
        machine = (ACCELERATOR, PLATFORM, PYTHON)
        offered = (name for name in node.config.features if name.startswith(machine))
        features = features_with(source, offered)
        if (event := SkyRulesChanged(features, tuple(ids))) != last:
            context.driver.post(last := event)
        await trio.sleep(REVIEW_S)


def describe_rules(source: PlanSource, now: Instant) -> str:
    """Describe the version of the sky rules in effect and any planned switch, for the status."""
    for version, since in source.switchovers.items():
        if since is None:
            return f"rules {version - 1}, because some member does not support rules {version}"
        if now < since:
            return f"rules {version - 1}, and {version} from {format_time(since)}"
    return f"rules {source.policy.rules}"
