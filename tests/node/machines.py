"""Builds single machines of a node with real parts, for tests that need no whole node."""

from collections.abc import Callable, Iterable
from random import Random

from meshd.core.roster import Member
from meshd.core.trust.trust import Trust
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import NodeContext, new_context
from meshd.network.gossip.gossip import Gossip
from meshd.network.gossip.scope import GossipScope
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.power.supply import Mains, PowerSupply
from protocols.features import NODE_FEATURES
from protocols.record import Presence
from protocols.types import Cid, JobId, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier
from tests.core.trust.trust_policies import open_trust
from tests.routing.new_routers import router_and_cluster


def lone_context(me: NodeId, known: Iterable[NodeId] = ()) -> NodeContext:
    """Return the context of a node without links, which knows only the given members."""
    context = new_context(*router_and_cluster(me))
    for node in known:
        presence = Presence(node, "", (), features=NODE_FEATURES)
        context.cluster.directory.unlisted[node] = Member(node, presence, 0)
    return context


def new_gossip(
    context: NodeContext, rng: Random, trust: Trust | None = None, scope: GossipScope | None = None
) -> Gossip:
    keys = modelled_signer(context.me), modelled_verifier()
    return Gossip(context, rng, *keys, trust or open_trust(context.me), scope or GossipScope())


def new_runner(
    context: NodeContext,
    policy: WorkPolicy,
    supply: PowerSupply | None = None,
    trust: Trust | None = None,
) -> ShardRunner:
    me = context.me
    keys = modelled_signer(me), modelled_verifier()
    loads = LoadTable(me, context.router, context.cluster)
    return ShardRunner(
        context,
        policy=policy,
        trust=trust or open_trust(me),
        supply=supply or Mains(),
        receipts=ReceiptSigner(me, *keys, context.pins.take_byte_hops),
        gaps=loads.gaps,
        forecast_end=loads.forecast_end,
    )


def lone_sink(
    me: NodeId,
    take_byte_hops: Callable[[Cid], int],
    has_ended: Callable[[JobId], bool | None] = lambda job: None,
    stored: Iterable[Cid] = (),
) -> Sink:
    context = lone_context(me)
    for cid in stored:
        context.pins.put(cid, 0)
    ownership = Ownership(me, open_trust(me))
    return Sink(context, take_byte_hops, has_ended, Blobs(context).repairs, ownership)
