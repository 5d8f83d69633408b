"""Write barriers that keep Raft messages behind the commit of their state.

A driver delays a message only until the rows of its own event are on disk. A retransmission has no
rows, and neither has the reply to it, or an append to a follower that has just caught up. Each
could overtake a commit on a stalled disk, although the quorum counts that disk. Commits are
ordered, so rewriting the `HardState` makes such a message wait for all earlier ones.
"""

from msgspec import msgpack

from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.state import RaftOutput
from protocols.appended import shortened
from protocols.guard import AppendRows, RaftMessage


def write_barrier(raft: RaftNode) -> RaftOutput:
    """Return a write after whose commit all of a member's earlier writes are on disk."""
    return RaftOutput({HEAD_KEY: msgpack.encode(shortened(raft.hard_state))})


def with_append_barrier(raft: RaftNode, output: RaftOutput) -> RaftOutput:
    """Add a barrier to an output if it sends a state that no follower has acknowledged."""
    if output.rows or not (output.messages and raft.is_leader):
        return output
    is_proven = any(each.matched == raft.hard_state.held for each in raft.followers.values())
    return output if is_proven else output.merge(write_barrier(raft))


def with_reply_barrier(raft: RaftNode, received: RaftMessage, output: RaftOutput) -> RaftOutput:
    """Add a barrier to a reply, unless the append shows that the held state was acknowledged."""
    if output.rows or not (isinstance(received, AppendRows) and output.messages and raft.rows):
        return output
    is_proven = (received.term, received.base) == raft.hard_state.held
    return output if is_proven else output.merge(write_barrier(raft))
