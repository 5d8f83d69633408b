"""Tells whether a neighbour may already plan with a version of the sky that this node does not.

Such a neighbour closes the laser links that the version moves. The other end learns why only when
it has fetched the version and built its plan, and must not take the silence for a failure until
then. It decides from the manifests that it has, because a message could not cross a laser that
already points elsewhere.
"""

from typing import Protocol

from meshd.base.waits import Pace
from meshd.core import HeldVersion
from protocols.types import MINUTE, Instant

PLANNING_NS = MINUTE
"""Time that a node is allowed for loading the plan of a version that is stored and in effect."""

FETCHING_NS = 5 * MINUTE
"""Time after a version takes effect for which a node that is still fetching it excuses silence.

The limit keeps a version whose blobs are lost from disabling failure detection.
"""


class KnownVersions(Protocol):
    """The versions of the sky that a node has stored, and those that it is still fetching."""

    def held(self) -> tuple[HeldVersion, ...]: ...

    def awaited(self) -> tuple[HeldVersion, ...]: ...


class SkySwitch:
    """Compares the time of this node's last change of sky with the versions that it knows of."""

    def __init__(self, versions: KnownVersions, pace: Pace) -> None:
        self._pace = pace
        self._versions = versions
        self._switched_at: Instant = 0
        self._fetching_at: Instant = 0
        """The last time at which this node was found to be fetching a version that is in effect."""

    def on_switch(self, now: Instant) -> None:
        """Record that this node has loaded the plan of another sky."""
        self._switched_at = now

    def is_late(self, now: Instant, peer_now: Instant) -> bool:
        """Return whether a peer whose clock shows `peer_now` may have switched before this node."""
        due = max(now, peer_now)
        oldest = now - self._pace.stretch(FETCHING_NS)
        if any(oldest < each.listed.at <= due for each in self._versions.awaited()):
            self._fetching_at = now
            return True
        times = [each.listed.at for each in self._versions.held() if each.listed.at <= due]
        since = max([self._fetching_at, *times])
        return self._switched_at < since and now < since + self._pace.stretch(PLANNING_NS)
