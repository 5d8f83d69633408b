"""How the daemons of a mesh come to plan by the same set of rules (`meshd/sky/rules.py`).

Each publishes in its presence from when it uses rules 2. While any member knows only rules 1, all
use those. Afterwards each proposes an instant, and the earliest counts. A new home begins with
rules 2 ("since 0"), a home of release 0.1.0 with rules 1.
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
from protocols.features import ACCELERATOR, NODE_FEATURES, SKY_RULES_2, STREAMS, accelerators_in
from protocols.types import SECOND, Instant

STATE = "sky-rules"
REVIEW_S = 0.5

_SINCE = re.compile(re.escape(SKY_RULES_2) + r"@([0-8]?[0-9]{1,9})")


def agreed_since(
    own: Instant | None, others: Iterable[tuple[str, ...]], now: Instant
) -> Instant | None:
    """From when rules 2 count, by the features of the other members; None: not yet."""
    published = {own}
    for features in dict.fromkeys(others):
        if SKY_RULES_2 not in features:
            return None
        published.update(map(_since_in, features))
    proposal = 0 if 0 in published else (now // TICK_NS + 2) * TICK_NS  # time for gossip and plans
    return min(filter(None, published), default=proposal)


def _since_in(feature: str) -> Instant | None:
    found = _SINCE.fullmatch(feature)
    return int(found[1]) * SECOND if found else None


def _feature(since: Instant) -> str:
    return f"{SKY_RULES_2}@{since // SECOND}"


def features_with(source: PlanSource | None, accelerators: Iterable[str]) -> tuple[str, ...]:
    offered = (ACCELERATOR + name for name in accelerators)
    return (*_features_by_rules(source), STREAMS, *offered)


def _features_by_rules(source: PlanSource | None) -> tuple[str, ...]:
    """Those of a node. One with `--link rules=1` keeps its mesh at rules 1."""
    if source is not None and source.policy.rules == 1:
        return tuple(name for name in NODE_FEATURES if name != SKY_RULES_2)
    if source is None or source.first_rules is None or source.updates.rules_since is None:
        return NODE_FEATURES
    return (*NODE_FEATURES, _feature(source.updates.rules_since))


def restore_since(home: Path) -> Instant | None:
    """What a home had agreed on. Call it before its store is opened."""
    if not (home / STORE).exists():
        _save(home, 0)
        return 0
    with suppress(OSError, UnicodeError):
        return _since_in((home / STATE).read_text("ascii"))
    return None


def _save(home: Path, since: Instant | None) -> None:
    with suppress(MeshError):  # a full disk: the other members know it too
        write_atomically(home / STATE, b"" if since is None else _feature(since).encode())


async def follow_sky_rules(context: DaemonContext) -> None:
    """Until cancelled, where the rules make a difference to this daemon's sky."""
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
        features = features_with(source, accelerators_in(context.node.config.features))
        if (event := SkyRulesChanged(features, tuple(ids))) != last:
            context.driver.post(last := event)
        await trio.sleep(REVIEW_S)


def describe_rules(source: PlanSource, now: Instant) -> str:
    since = source.updates.rules_since if source.first_rules else 0
    if since is None:
        return "rules 1, while some member knows no others"
    return (
        f"rules 1, and 2 from {format_time(since)}"
        if now < since
        else f"rules {source.policy.rules}"
    )
