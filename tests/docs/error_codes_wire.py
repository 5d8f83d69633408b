"""The error codes that nodes send to each other and to libp2p clients."""

WIRE_CODES: dict[str, tuple[str, str]] = {
    "bad-message": (
        "decoder",
        "The message does not have the specified form. If it is not a message at all, the link "
        "is closed.",
    ),
    "unknown-message": ("decoder", "The tag is not known on this channel. The message is dropped."),
    "bad-row": ("guardian", "A row of a replicated job is invalid. The state is not stored."),
    "frame-empty": ("framing", "A frame has length 0. The link is closed."),
    "frame-too-long": ("framing", "A frame exceeds the maximum length. The link is closed."),
    "frame-truncated": ("framing", "The stream ended in the middle of a frame."),
    "no-hello": (
        "link",
        "A message arrived before the sender's hello, or the handshake timed out. The link is "
        "closed.",
    ),
    "function-mismatch": (
        "hello",
        "The two ends use different custom link policies or routing rules, as shown by the "
        "hashes at the end of `policy` (`;links=`, `;routing=`). The link is closed.",
    ),
    "version-mismatch": (
        "hello",
        "The other end uses a different protocol version. The link is closed.",
    ),
    "duplicate-key": ("link", "Another daemon with the same key is already linked to this node."),
    "disconnected": ("`Bye`", "A user has removed this standing link."),
    "refused-there": ("link", "The other end has sent `Bye`, whose own code gives the reason."),
    "id-mismatch": (
        "hello",
        "`node` is not the peer that Noise authenticated. The link is closed.",
    ),
    "bad-record": (
        "gossip",
        "A statement cannot be decoded. If even its header cannot be, the link is closed.",
    ),
    "bad-signature": ("gossip", "A statement was not signed by its author. The link is closed."),
    "no-certificate": (
        "hello, gossip",
        "The mesh is closed, and the node has no certificate. The link is closed.",
    ),
    "bad-certificate": (
        "hello, gossip",
        "A certificate cannot be decoded, or was not signed by its operator.",
    ),
    "certificate-mismatch": ("hello, gossip", "The certificate was issued to a different node."),
    "not-trusted": (
        "hello, gossip",
        "The certificate is from an operator that this node does not trust.",
    ),
    "certificate-not-yet": (
        "hello, gossip",
        "The certificate's `not_before` has not been reached.",
    ),
    "certificate-expired": ("hello, gossip", "The certificate's `not_after` has been reached."),
    "certificate-revoked": (
        "hello, gossip, `Decline`",
        "The operator has revoked the certificate.",
    ),
    "key-retired": (
        "hello, gossip",
        "The certificate or the statement rests on a key that its operator has retired.",
    ),
    "no-consent": ("gossip", "The successor in a `Succession` has not signed its consent."),
    "successions-full": ("gossip", "The operator has as many successions as it can."),
    "revocations-full": (
        "gossip",
        "The operator has already revoked the maximum number of certificates.",
    ),
    "not-allowed": ("hello", "The node is not on the daemon's allowlist."),
    "site-mismatch": ("gossip", "A presence gives a different site than its certificate."),
    "unknown-author": (
        "gossip",
        "The author has not presented a certificate yet. The statement is held back.",
    ),
    "not-entitled": (
        "gossip",
        "The author may not publish orbital elements or outages for this satellite, or any "
        "version of the sky.",
    ),
    "bad-number": ("gossip", "An orbital element is not a finite number."),
    "bad-elements": ("gossip", "The orbital elements do not describe a possible orbit."),
    "underground": ("gossip", "The orbit's perigee is below the Earth's surface."),
    "epoch-ahead": ("gossip", "The orbit's `epoch` is more than a day after its `at`."),
    "bad-time": (
        "gossip",
        "The `at` of an orbit or a version is not a multiple of ten minutes, or is too far in "
        "the future; or a manifest has another impossible time.",
    ),
    "bad-version": ("gossip", "A manifest lists the same version twice."),
    "foreign-share": (
        "`Decline`",
        "The jobs of this foreign operator already use their quota: a third of the node's "
        "slots, and at least one.",
    ),
    "wider-than-quota": (
        "`Decline`, `Bid`",
        "The shard needs more slots than the whole quota of its foreign operator, so this node "
        "never runs it. Lower `limits.cores` or `limits.memory_mb`.",
    ),
    "bad-cid": ("blob, `Failure`", "A blob's name is not a valid CID."),
    "draining": (
        "`Refused`, `Decline`",
        "The node is drained or shutting down, and accepts nothing new. A drained node also "
        'lists the feature "drained" in its presence, whose idle load then has no slots.',
    ),
    "bad-token": ("`Failure`", "The proof in a `Join` was not made with the invitation's secret."),
    "invitation-expired": ("`Failure`", "The invitation's time is over."),
    "unknown-invitation": (
        "`Failure`",
        "No command waits for the invitation, because it was used, has expired or was cancelled.",
    ),
    "store-full": (
        "`Refused`, `Undelivered`, `Failure`",
        "There is no room for the packet or blob.",
    ),
    "unknown-node": ("`Undelivered`, `Failure`", "The destination is not a known node."),
    "no-route": ("`Undelivered`", "The contact plan has no path to the destination."),
    "expires-before-arrival": (
        "`Undelivered`",
        "The packet would expire before its earliest possible arrival.",
    ),
    "payload-too-large": (
        "`Undelivered`",
        "The payload exceeds the limit at the source, or is a run that the next link does not "
        "take.",
    ),
    "expired": ("`Undelivered`", "The packet's `expires_at` has been reached."),
    "congested": (
        "`Undelivered`",
        "The packet could not arrive in time, or had no room, behind the queue of a full link.",
    ),
    "hop-limit": ("`Undelivered`", "The packet has exceeded its hop limit."),
    "dropped-by-rule": ("`Undelivered`", "A user's routing rule has dropped a test packet."),
    "port-full": ("`Receipt`", "The destination port has too many unread letters."),
    "stream-passed": (
        "`Receipt`",
        "The letter's id is unknown, and its stream or a `LettersSettled` is past its number.",
    ),
    "receipts-unconfirmed": (
        "`Receipt`",
        "The receiver remembers too many read letters of this sender, and needs `LettersSettled`.",
    ),
    "share-full": ("`Receipt`", "The receiver has too many unread letters from this sender."),
    "disk-full": ("`Receipt`, `Decline`, `Failure`", "The receiver's disk is full."),
    "store-locked": ("`Receipt`, `Failure`", "Another program has locked the receiver's store."),
    "store-stalled": ("`Receipt`, `Failure`", "The receiver's disk does not finish its writes."),
    "mailbox-full": ("`Receipt`", "The receiver has too many unread letters in total."),
    "remote-not-allowed": (
        "`Decline`, `Failure`",
        "The node runs only jobs that were submitted to its own daemon.",
    ),
    "kind-not-allowed": ("`Decline`", "The node does not run this kind of work."),
    "lattice-mismatch": (
        "`Bye`",
        "The node is in a lattice, and the other end has a different constellation or link "
        "policy, or none.",
    ),
    "bad-hops": (
        "`Refused`",
        "The last entry of the packet's `hops` is not the neighbour that sent it.",
    ),
    "encryption-required": ("`Undelivered`", "The payload would have been, or was, in plain text."),
    "forged-source": (
        "packet",
        "The packet's `mac` is invalid, or its payload cannot be decrypted. The packet is "
        "acknowledged and discarded.",
    ),
    "duplicate-id": ("`Refused`", "The node has a different packet with the same id in custody."),
    "job-id-taken": (
        "`Decline`",
        "The node already holds a lease with this job, shard and epoch from another coordinator.",
    ),
    "no-slots": ("`Decline`", "The node has no slots, and runs no work."),
    "not-held": (
        "`Decline`",
        "The node does not hold the shard to be adopted, or the sender may not adopt it.",
    ),
    "low-charge": (
        "`Decline`, `Bid`",
        "The work would drain the battery below its minimum. A running shard that overruns its "
        "estimate may also be returned with this code.",
    ),
    "too-hot": (
        "`Decline`, `Bid`",
        "The node's radiator cannot dissipate the heat of the work. A running shard may also be"
        " returned with this code.",
    ),
    "no-receipt": ("`Finished`", "The result has no receipt, and is discarded."),
    "bad-receipt": (
        "`Finished`",
        "The receipt cannot be decoded, is for another lease, or was not signed by the holder.",
    ),
    "queue-full": (
        "`Decline`, `Bid`",
        "The node already holds the maximum number of shards, and this one outranks none of them.",
    ),
    "gpus-reserved": (
        "`Decline`, `Bid`",
        "Resident programs or served models have reserved the GPUs that the shard needs.",
    ),
    "too-few-gpus": (
        "`Decline`, `Bid`, `ResidentReport`, a standing job's state",
        "The work needs more GPUs than the node has, or a larger part than any of them holds.",
    ),
    "too-few-slots": ("`Decline`, `Bid`", "The shard needs more cores than the node has slots."),
    "too-little-memory": (
        "`Decline`, `Bid`",
        "The shard reserves more memory than the node's configured size.",
    ),
    "displaced": (
        "`Decline`",
        "A queued shard has given its place to one of a higher priority, or of a coordinator or"
        " user with far fewer.",
    ),
    "preempted": (
        "`Decline`",
        "A running shard has given its slots to one of a higher priority. It resumes from its "
        "checkpoint.",
    ),
    "files-full": (
        "`OutputsPublished`, `OutputsCopied`",
        "The node would exceed its limits on the number or size of published files.",
    ),
    "name-taken": (
        "`OutputsCopied`",
        "The node has a file of the same name that was published after the run ended.",
    ),
    "holder-gone": (
        "`OutputsPublished`",
        "Every node that could keep the second copy is out of reach. The coordinator asks "
        "again, or places the shard again if another operator can make both copies.",
    ),
    "no-second-holder": ("`OutputsPublished`", "No other node keeps a second copy of the outputs."),
    "holds-full": (
        "`Bid`",
        "The node already has the maximum number of slot reservations for probes.",
    ),
    "stale-epoch": ("`Release`", "The lease has been superseded by one with a different epoch."),
    "not-the-holder": ("`Release`", "The lease belongs to another node."),
    "unknown-shard": ("`Release`", "The job has no shard with this index."),
    "unknown-job": ("`Release`, `Failure`", "The node does not know the job."),
    "job-ended": ("`Release`", "The job has already ended."),
    "moved": ("`Release`", "The shard has been moved to an idle node."),
    "lease-expired": (
        "`Release`",
        "The holder did not renew the lease in time, and its run cannot be adopted.",
    ),
    "given-up": (
        "`Release`",
        "The job was given up in overload. The holder keeps its shards, and serves them last.",
    ),
    "unless-begun": (
        "`Release`",
        "The lease has expired. A holder that is running the shard or has its result keeps it, "
        "and goes on renewing.",
    ),
    "overtaken": (
        "`Release`",
        "An earlier holder has returned with its work, or the other run of a shard with a "
        "backup copy has finished first.",
    ),
    "delivered": ("`Release`", "The result has been delivered."),
    "undelivered": ("`Release`", "The sink did not acknowledge the result."),
    "cancelled": ("`Release`", "A user has cancelled the job."),
    "withdrawn": ("`Release`", "A strict submission has withdrawn the job."),
    "revoked": (
        "`Release`",
        "The certificate of the node at which the job was submitted has been revoked.",
    ),
    "deadline": ("`Release`", "The job's deadline has passed."),
    "already-settled": (
        "`ResultUnavailable`",
        "The sink already has a result for this job id and shard from a different coordinator.",
    ),
    "attempt-superseded": (
        "`ResultUnavailable`",
        "The result is a listing, and the sink has that of the same shard from a later attempt "
        "of the same home. The coordinator fails its attempt with this code.",
    ),
    "results-lost": (
        "`ResultUnavailable`",
        "The sink lacks results that it had confirmed. The coordinator names it as the job's "
        "next sink, and runs their shards again.",
    ),
    "still-fetching": (
        "`ResultUnavailable`",
        "The sink is fetching the result that was announced again. The coordinator keeps the "
        "lease, and counts its announcements anew.",
    ),
    "sink-full": ("`ResultUnavailable`", "The sink already holds the maximum number of results."),
    "fetch-timeout": ("`ResultUnavailable`, `Finished`", "Fetching a blob timed out."),
    "blob-missing": (
        "`ResultUnavailable`, `Finished`, `Failure`",
        "The source does not have the blob.",
    ),
    "size-changed": (
        "`ResultUnavailable`, `Finished`",
        "Two chunks of a blob give different sizes.",
    ),
    "piece-length": (
        "`ResultUnavailable`, `Finished`",
        "A chunk is shorter or longer than expected.",
    ),
    "hash-mismatch": (
        "`ResultUnavailable`, `Finished`, `Failure`",
        "The content of the blob does not match its CID.",
    ),
    "fetches-full": (
        "`ResultUnavailable`, `Finished`, `OutputsCopied`",
        "The node is already fetching the maximum number of blobs.",
    ),
    "time-out": ("`Failure`", "The request or its response took too long."),
    "busy": (
        "`Failure`, `Refused`",
        "Too many requests are in progress, there is currently no room for a bulk packet, or a "
        "clock offset must be measured first. Retry later.",
    ),
    "bad-piece": ("`Failure`", "An uploaded chunk is out of order or has the wrong length."),
    "blob-too-large": (
        "`Failure`",
        "The blob exceeds the upload limit or the capacity of the store.",
    ),
    "bad-range": ("`Failure`", "`offset` is beyond the end of the blob."),
    "store-failed": (
        "`Decline`, `Failure`",
        "An operation on the daemon's disk has failed, or that disk is locked or stalled.",
    ),
    "bad-job": ("`Failure`", "The specification lacks something that its kind of work requires."),
    "unknown-operator": (
        "`Failure`",
        "The job asks for the nodes of an operator that this daemon does not trust.",
    ),
    "no-agreement": (
        "the job",
        "The copies of a verified shard did not agree within the maximum number of runs.",
    ),
    "bad-job-id": ("`Failure`", "The job id contains characters that are not allowed."),
    "job-exists": ("`Failure`", "A different job already has this id."),
    "book-full": (
        "`Failure`",
        "The daemon already coordinates the maximum number of running jobs.",
    ),
    "not-stored": (
        "`Failure`",
        "The job is waiting in memory, because the store is full or locked.",
    ),
    "no-candidates": (
        "`Failure`, `Release`",
        "No known node runs this kind of work or is large enough for it, or none is available "
        "for another shard of the pipeline.",
    ),
    "ambiguous-node": (
        "`Failure`",
        "Several nodes have the name given for the sink. Use the sink's node id.",
    ),
    "no-capability": (
        "`Failure`",
        "The daemon accepts work only with a capability from an operator.",
    ),
    "bad-capability": (
        "`Failure`",
        "The capability was not signed by an operator whose tokens the daemon accepts.",
    ),
    "capability-refused": ("`Failure`", "One of the capability's checks has failed."),
    "capability-revoked": ("`Failure`", "The operator has revoked the capability."),
    "not-finished": (
        "`Failure`",
        "The job has not completed, so its results are not available yet.",
    ),
    "job-failed": (
        "`Failure`",
        "The job has failed and has no results. `Status` gives the reason.",
    ),
    "results-evicted": (
        "`Failure`",
        "The job has completed, but its results were removed or lost.",
    ),
    "result-elsewhere": (
        "`Failure`",
        "The results are on another node. Send the request to the job's sink.",
    ),
    "internal": ("`Failure`", "The daemon has had an internal error."),
}
"""For each code, the messages that carry it or the step that produces it, and its meaning."""
