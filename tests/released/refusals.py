"""Records a node that refuses links and messages, so that a release's wording can be frozen."""

from collections.abc import Iterator
from random import Random

import msgspec

import protocols
from meshd.core import Event, FrameReceived, LinkUp, Started
from meshd.core.revision import REVISION
from meshd.node.node import Node, NodeConfig
from meshd.node.recording import MAGIC, BlockWriter, Journal, RecordingHeader
from protocols.link import VERSION, Bye, Hello
from protocols.types import SECOND, LinkId, NodeId
from sim.engine.identity import modelled_authenticator, modelled_signer, modelled_verifier

ME = NodeId("me")
NOW = 1_000 * SECOND


def hello(node: str, version: int = VERSION) -> bytes:
    message = Hello(version, NodeId(node), node, "", "", True, NOW, features=("bye",))
    return protocols.LINK.encode(message)


def events() -> Iterator[Event]:
    """Yield a start, then for each peer a link and the frames that make the node complain."""
    frames_of_peers = {
        "older": [hello("older", VERSION + 1)],
        "impostor": [hello("another")],
        "odd": [hello("odd"), msgspec.msgpack.encode(["nonesuch"]), msgspec.msgpack.encode(7)],
        "newer": [protocols.LINK.encode(Bye("id-mismatch", "the peer's hello names node x"))],
    }
    yield Started()
    for number, (peer, frames) in enumerate(frames_of_peers.items(), 1):
        yield LinkUp(LinkId(number), NodeId(peer), False)
        yield from (FrameReceived(LinkId(number), frame) for frame in frames)


def record_refusals(version: str) -> bytes:
    """Return a recording of a node that handles `events`, signed with modelled keys."""
    config = NodeConfig(ME, "me")
    journal = Journal(RecordingHeader(version, "3", config, "seed", NOW, 0, 1.0, revision=REVISION))
    signer = journal.record_proofs(modelled_signer(ME))
    authenticator = journal.record_proofs(modelled_authenticator(ME))
    node = Node(config, Random("seed"), signer, modelled_verifier(), authenticator)
    for event in events():
        journal.begin(event, NOW)
        journal.end(node.handle(event, NOW))
    journal.close("stopped")
    return MAGIC + BlockWriter().block(journal.take())
