"""The timeline actions of operators, who publish the sky, and start, certify and drain nodes."""

import msgspec

from sim.scenario.actions.base import (
    NodeAction,
    TemporaryNodeAction,
    TimedAction,
)


class PublishSky(TimedAction, frozen=True, kw_only=True, tag="publish-sky"):
    """An action that publishes a version of the sky at the node `from`, as `meshd elements` does.

    The version changes the true sky from its effective time, and each node's plan once the node
    holds it. If the publishing node is down, the operator tries again every minute.
    """

    source: str = msgspec.field(name="from")
    """The node that publishes the version. While its disk is full, the operator retries too."""
    files: str | tuple[str, ...] = ()
    """Files of orbital elements or ephemerides, next to the scenario.

    The scenario needs a `catalog`. `[subset]` does not apply to these files.
    """
    effective: str = ""
    """Time after the start at which the version takes effect, a multiple of ten minutes UTC.

    By default it is the first such time that is at least a minute away.
    """
    add: bool = False
    """Whether the satellites of the files that the sky lacks are launched."""
    complete: bool = False
    """Whether the files list all satellites, so that those which they lack are retired too."""
    force: bool = False
    """Whether to accept older orbits, and to retire any number of satellites."""
    stations: str | tuple[str, ...] = ()
    """The stations that open or move, written as in the scenario's `stations`."""
    close: str | tuple[str, ...] = ()
    """The names of the stations that close."""
    bookings: str | tuple[str, ...] = ()
    """Files of passes that are booked."""
    cancel_bookings: str | tuple[str, ...] = ()
    """Files of passes whose bookings are cancelled."""
    release: str | tuple[str, ...] = ()
    """The stations that lose their bookings, and may use every pass again."""
    exceed_authority: bool = False
    """Whether the version also has the changes for which its author has no authority.

    Honest nodes ignore those changes, and so does the true sky.
    """


class Start(NodeAction, frozen=True, kw_only=True, tag="start"):
    """An action that starts nodes which the scenario lists in `node.asleep`."""


class Bootstrap(NodeAction, frozen=True, kw_only=True, tag="bootstrap"):
    """An action that gives running nodes two bootstrap addresses of the node `to`."""

    destination: str = msgspec.field(name="to")
    """The node whose addresses are given."""


class Renew(NodeAction, frozen=True, kw_only=True, tag="renew"):
    """An action with which operators renew the certificates of the selected nodes.

    The new certificates are loaded at the node `from`, as by `meshd operator renew`, and travel
    over the mesh.

    The scenario needs `node.operators`.
    """

    source: str = msgspec.field(name="from")
    """The node at which the new certificates are loaded."""
    lifetime: str = "365d"
    """Time from the action until the new certificates end."""


class Readmit(NodeAction, frozen=True, kw_only=True, tag="readmit"):
    """An action with which operators give the selected nodes new certificates, even revoked ones.

    The certificates are loaded at the node `from`, as by `meshd operator sign`, and travel over the
    mesh. A revoked node gets its own from the first neighbour that refuses it.

    The scenario needs `node.operators`.
    """

    source: str = msgspec.field(name="from")
    """The node at which the new certificates are loaded."""
    lifetime: str = "365d"
    """Time from the action until the new certificates end."""


class Revoke(NodeAction, frozen=True, kw_only=True, tag="revoke"):
    """An action with which operators revoke the certificates of the selected nodes.

    The revocation is loaded at the node `from`, and spreads by gossip.

    The scenario needs `node.operators`.
    """

    source: str = msgspec.field(name="from", default="")
    """The node at which it is loaded. By default, that is the first other one that is running."""
    stale_after: str = ""
    """Time after which an older copy of the operator's folder replaces the revocation list with one
    that lacks these nodes. By default that never happens.
    """


class KeyAction(TimedAction, frozen=True, kw_only=True):
    """Base class of the actions on the keys of an operator. The scenario needs `node.operators`."""

    source: str = msgspec.field(name="from")
    """The node at which the command runs, for the operator of that node. It must be running."""


class ReplaceKey(KeyAction, frozen=True, kw_only=True, tag="replace-key"):
    """An action that gives an operator a new key, as `meshd operator replace` does."""


class MergeOperators(KeyAction, frozen=True, kw_only=True, tag="merge-operators"):
    """An action that hands an operator's nodes to another, as `meshd operator merge` does."""

    destination: str = msgspec.field(name="to")
    """A node of the operator that takes them over, and that has consented."""


class Recertify(KeyAction, frozen=True, kw_only=True, tag="recertify"):
    """An action that delivers the certificates of a new key, as `meshd operator recertify` does."""


class RetireKeys(KeyAction, frozen=True, kw_only=True, tag="retire-keys"):
    """An action that ends an operator's former keys, as `meshd operator retire` does."""

    force: bool = False
    """Whether to go on if a node has not confirmed its new certificate, which is else an error."""


class Drain(TemporaryNodeAction, frozen=True, kw_only=True, tag="drain"):
    """An action that makes nodes hand back their work and accept none, as `meshd drain` does."""

    def undo(self) -> Undrain:
        return Undrain(nodes=self.nodes)


class Undrain(NodeAction, frozen=True, kw_only=True, tag="undrain"):
    """An action that makes drained nodes accept work again."""
