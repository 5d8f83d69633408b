"""The conditions that a node can be in, and the one table of the roles that each of them bars.

To add a condition, add a row to `NodeCondition`. Code that gives a node a role asks
`Cluster.obstacle`, and the manual's table is generated from these rows. A revocation is no
condition: `Trust` checks it apart.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Enum, StrEnum
from functools import lru_cache

from meshd.cluster.outages import Outages
from meshd.core.roster import Roster
from protocols.features import DRAINED, OLDEST_PEER, OLDEST_PEER_RELEASE, SICK
from protocols.types import Instant, NodeId


class Role(StrEnum):
    """Something that a node can be chosen for. Each value is its name in the manual."""

    JOB_NODE = "node that a new job names or counts on"
    SHARD_HOLDER = "holder of a new shard"
    SINK = "sink of a new job"
    SECOND_HOLDER = "holder of the second copy of new outputs"
    CHILD_HOST = "host of a child job"
    GUARDIAN = "new guardian of a job or a service"
    STANDING_MEMBER = "new member of a standing job"
    RESIDENT_HOST = "host of a resident program"
    MODEL_REPLICA = "replica or standby controller of a model"
    NEW_MODEL_REPLICA = "replica of a model that is not loaded yet"
    MODEL_CONTROLLER = "controller of a model"


@dataclass(frozen=True, slots=True)
class ConditionRule:
    """One row of the table. Exactly one of its last three fields says how a node learns of it."""

    sentence: str
    """The explanation for people, which follows the node's name and a colon."""
    bars: Collection[Role]
    """The roles that other nodes do not give to the node."""
    declines: Collection[Role] = ()
    """The further roles that the node itself avoids, by offering no slots or by refusing them."""
    is_announced: Callable[[Collection[str]], bool] | None = None
    """Tests the features of a presence. It is called only when the presence changes."""
    verdict: str = ""
    """The verdict of the failure detector."""
    is_planned: Callable[[Outages, NodeId, Instant | None], bool] | None = None
    """Tests the planned outages and retirements, at a time if the caller has given one."""


_NEED_A_LIVE_NODE = (Role.SHARD_HOLDER, Role.GUARDIAN, Role.MODEL_REPLICA, Role.NEW_MODEL_REPLICA)
"""The roles that no node gets while it is suspected or gone."""

_NEED_AN_OPEN_NODE = (
    Role.SHARD_HOLDER,
    Role.SECOND_HOLDER,
    Role.CHILD_HOST,
    Role.GUARDIAN,
    Role.STANDING_MEMBER,
)
"""The roles that a node declines while `ShardAdmission.closure` has a code."""


class NodeCondition(Enum):
    """A state of a node that may bar it from roles. A node of which nothing is known has none."""

    TOO_OLD = ConditionRule(
        f"its release of meshd is older than {OLDEST_PEER_RELEASE}, so it must be upgraded",
        bars=[role for role in Role if role is not Role.MODEL_CONTROLLER],
        is_announced=lambda features: OLDEST_PEER not in features,
    )
    DRAINED = ConditionRule(
        "it is drained; meshd undrain on that node ends this",
        bars=[Role.MODEL_CONTROLLER],
        declines=[*_NEED_AN_OPEN_NODE, Role.MODEL_REPLICA, Role.NEW_MODEL_REPLICA],
        is_announced=lambda features: DRAINED in features,
    )
    SICK = ConditionRule(
        "its disk is full, locked or stalled",
        bars=[Role.NEW_MODEL_REPLICA],
        declines=_NEED_AN_OPEN_NODE,
        is_announced=lambda features: SICK in features,
    )
    SUSPECTED = ConditionRule(
        "it is suspected of having failed", bars=_NEED_A_LIVE_NODE, verdict="suspect"
    )
    GONE = ConditionRule(
        "it has been declared dead, or has left", bars=_NEED_A_LIVE_NODE, verdict="gone"
    )
    LEAVING = ConditionRule(
        "it is out of service as planned, or soon will be",
        bars=[Role.MODEL_REPLICA, Role.NEW_MODEL_REPLICA, Role.MODEL_CONTROLLER],
        is_planned=lambda outages, node, _: outages.is_leaving(node),
    )
    RETIRING = ConditionRule(
        "its site is retired, or its last contact is near",
        bars=[Role.GUARDIAN],
        is_planned=lambda outages, node, now: now is not None and outages.is_retiring(node, now),
    )

    __hash__ = object.__hash__  # That of `Enum` is a Python function, and lookups are frequent.

    def __init__(self, rule: ConditionRule) -> None:
        self.rule = rule
        self.sentence = rule.sentence


OBSTACLES = {role: tuple(each for each in NodeCondition if role in each.rule.bars) for role in Role}
"""The conditions that bar each role, in the order of the table."""

ANNOUNCED = {each: each.rule.is_announced for each in NodeCondition if each.rule.is_announced}
"""The test of a presence's features for each condition that nodes announce themselves."""


@lru_cache(16)
def announced_in(roster: Roster) -> dict[NodeCondition, frozenset[NodeId]]:
    """Return the listed nodes that announce each condition. All nodes of a process share it."""
    members = roster.members.values()
    return {
        condition: frozenset(each.node for each in members if holds(each.presence.features))
        for condition, holds in ANNOUNCED.items()
    }
