"""Coverage goals of a fuzzing campaign, also known as "sometimes" assertions.

A campaign that never reaches one of these states has not tested the code that handles it.
"""

SOMETIMES = (
    # packets and custody
    "a packet was held for more than 5 s",
    "a packet was sent again",
    "a packet came again and was accepted again",
    "a dead link was written on a packet",
    "a packet went down with the node that held it",
    "a durable packet outlived a crash of the node that held it",
    "a black hole swallowed a packet",
    "a packet in the name of another was refused",
    "a letter waited for those before it in its stream",
    "a question for a blob was lost",
    "a run of pieces was sent",
    "a run of pieces was relayed",
    # gossip
    "gossip was levelled by a listing",
    "a node heard its own voice from a life before",
    "a lie was refused: bad-signature",
    "a lie was refused: record-from-future",
    "a statement was not believed of who may not say it",
    # links
    "a frame was mangled and its link ended",
    "a link ended: outbox-full",
    "a link ended: silent",
    "a link ended: contact-ended",
    "a dial failed",
    "a seed was dialled",
    "a link was used before its predicted pass",
    "a link was used after its predicted pass",
    # membership
    "a node was held for gone",
    "a node was doubted and cleared",
    "a satellite missed a pass",
    "a live satellite missed a pass",
    # the sky
    "a version of the sky arrived after its time",
    # jobs
    "a shard was held across a long gap",
    "a second copy began while the first went on",
    "work was adopted after a gap",
    "a second copy was overtaken by the first",
    "a lease was replaced",
    "a holder was silent and its lease ended",
    "a job was taken up again after a restart",
    "word of a lease that was over was refused",
    "a shard failed and was placed again",
    "a job was cancelled",
    "a job was retried",
    "a job was split into child jobs",
    "the sink of a job was lost for good",
    "a node was idle beside a long queue",
    "a job found no candidates",
    "nodes were asked when they could start",
    "a shard was fed by others",
    "a pipeline had its places together",
    "a guardian took over a job",
    "a leader learnt that another leads its job",
    "a shard went on when its leader was lost or down",
    "what other shards take was made again",
    "a shard went on from what it had saved",
    "a wrong result was outvoted",
    "a service was handed over",
    "a shard waited for the sun",
    "a shard ran in the dark",
    "a hot node was throttled",
    # served models
    "a request was answered after a handover",
    "a response went on after a handover",
    "a standby took over as a model's controller",
    "a model was cancelled: name-conflict",
    "a model was cancelled: revoked",
    # resident programs
    "a resident program was updated",
    "a resident program was rolled back",
    "a resident program was stopped",
    "a resident program was taken over",
    "a node was taken out of a resident program",
    "an update was held behind its canary",
    # executors
    "a worker was lost with unanswered calls",
    "an idle worker gave up its slot",
    # disks and time
    "a node started from the rows of a life before",
    "a crash lost rows that were not yet on disk",
    "rows on their way to disk survived a crash",
    "a commit failed and the daemon stopped",
    "rows of a commit that failed were on disk all the same",
    "a disk was called sick: disk-full",
    "a disk was called sick: store-locked",
    "a disk was called sick: store-stalled",
    "a node could not start on a sick disk",
    "the kernel harmed a run",
    "a node came back on an old copy of its database",
    "a blob was refused: store-full",
    "events waited for a node that stood still",
    "a node's clock ran at half speed after a step back",
    "clocks were further apart than is tolerated",
)
"""Labels of the states that a campaign must reach, as counted in `InvariantChecker.reached`."""

UNATTENDED_SOMETIMES = (
    "a standing job's result was collected",
    "a standing job's task survived a restart",
    "a standing job removed a file",
    "a retention removed a file",
    "a retention deleted a result",
    "a released blob was evicted",
    "a blob was refused: store-full",
    "a damaged blob was found",
    "a run met a damaged blob",
    "a damaged file ended with an error",
    "a node's certificate was renewed",
    "clocks were further apart than is tolerated",
)
"""The labels that a campaign of the seeds with unattended nodes must reach instead."""

CHAIN_SOMETIMES = (
    "a job took the outputs of another",
    "a shard was reused",
    "an output to reuse had gone",
)
"""The labels that a campaign of the seeds with chains of jobs must reach instead."""

SEEDS_TO_REACH_ALL = 500
"""Number of seeds from which a campaign fails if it has not reached every state in `SOMETIMES`."""


def never_reached(reached: dict[str, int], goals: tuple[str, ...] = SOMETIMES) -> tuple[str, ...]:
    """Return the labels in `goals` that are missing from `reached` or have a count of zero."""
    return tuple(name for name in goals if not reached.get(name))
