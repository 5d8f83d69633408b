"""Planted bugs in gossip."""

from msgspec.structs import replace

from meshd.core import roster as rosters
from meshd.network.gossip import gossip as gossiping
from meshd.network.gossip.gossip import Gossip
from meshd.network.gossip.peer import GossipPeer
from meshd.network.gossip.table import TagIndex
from protocols.tag import mark_of
from tests.mutants.registry import mutant


@mutant("an older record replaces a newer one", Gossip, "_accept")
def no_sequence_check(original):
    def accept(self, node, entry, now, hops):
        if entry.statement.author != self._me:
            self._table._received.pop(entry.tag, None)
        return original(self, node, entry, now, hops)

    return accept


@mutant("no signature is verified", gossiping, "verify")
def records_not_verified(original):
    return lambda record, statement, verifier: None


@mutant("statements from the future are accepted", gossiping, "FUTURE_MAX_NS")
def future_statements_accepted(original):
    return 1 << 62


@mutant("sequence numbers are used without being reserved", Gossip, "_reserve")
def no_reservation(original):
    return lambda self: []


@mutant("a node ignores its own statements", Gossip, "_accept")
def own_statements_ignored(original):
    def accept(self, node, entry, now, hops):
        own = entry.statement.author == self._me
        return [] if own else original(self, node, entry, now, hops)

    return accept


@mutant("listings leave out the last key", TagIndex, "between")
def listing_skips_the_last_key(original):
    return lambda self, low, high: original(self, low, high)[:-1]


@mutant("digests do not see which of two statements is newer", TagIndex, "put")
def marks_without_sequence(original):
    return lambda self, tag, mark: original(self, tag, tag)


@mutant("digests do not see the content of a statement", rosters, "_read")
def marks_without_content(original):
    """Compute a statement's digest hash from its tag and sequence number only."""

    def read(data, signature):
        entry = original(data, signature)
        number = f"{entry.tag} {entry.statement.sequence}".encode()
        return replace(entry, mark=mark_of(number))

    return read


@mutant("a statement counts as known to a neighbour before it is sent", GossipPeer, "queue")
def marked_known_before_sent(original):
    def queue(self, tag, now, **how):
        original(self, tag, now, **how)
        self.mark_known(tag)

    return queue


@mutant("neighbours are visited in the order of a set", gossiping, "sorted", order=True)
def set_order(original):
    def in_set_order(items):
        peers = dict(items)
        return [(node, peers[node]) for node in set(peers)]

    return in_set_order
