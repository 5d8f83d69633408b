"""The scenarios with which campaigns of fresh seeds have found a fault of a node or of a check."""

from __future__ import annotations

import pytest

from tests.stored_scenarios import violation_in

FINDINGS = {
    "rollback-after-a-takeover": "A damaged file is fetched from the earlier origin.",
    "list-for-an-outdated-presence": "A presence without features hides no second copies.",
    "wait-for-a-dial-that-never-ends": "Nothing waits for a dial that never ends.",
    "copy-unknown-to-a-new-coordinator": "A coordinator looks for copies of a lost input.",
    "pipeline-fails-in-one-parcel": "A start is not judged by a lease that ends after it.",
    "loop-during-route-changes": "A brief loop does not park a packet for minutes.",
    "worker-without-a-stream": "A refused stream ends only its worker.",
    "election-over-a-long-path": "A slow PreVote leaves time for the vote.",
    "resigned-leader-behind-passes": "Followers do not wait for a leader that asks for votes.",
    "resigned-leader-of-a-restored-guardian": "A readmitted guardian takes the job over.",
    "abandoned-learner-between-gaps": "A gap does not restart the whole wait of a learner.",
    "sink-lost-between-passes": "A sink is replaced once it has missed its passes.",
    "sink-with-a-late-second-witness": "The wait for a sink includes its time as a suspect.",
    "removal-at-a-replaced-origin": "A user may delete results at a sink without the job's record.",
    "removal-behind-a-paused-relay": "A retry does not await a pass once its relay is back.",
    "rollback-after-a-removal": "A job that returns without its files may fail.",
    "removal-of-an-unfinished-attempt": "A completed retry settles an earlier attempt's outputs.",
    "follower-of-a-stuck-job": "A job may wait for one that has lost its majority.",
    "letter-under-a-shared-wrong-date": "A letter outlasts a neighbour's equal error.",
    "second-link-under-a-wrong-date": "A refused handshake leaves an older link open.",
    "job-from-a-wrong-date": "A job gets no guardian that takes it for expired.",
    "removal-lost-with-its-home": "Any guardian dismisses one that missed a removal.",
    "removed-job-back-at-its-home": "A job that all others have deleted may be stuck.",
    "job-behind-a-full-disk": "A job may wait while published files fill a store.",
    "unended-attempt-is-removed": "A removal ends the wait for an earlier attempt.",
    "removal-outlives-its-standing-job": "A processed file goes after its job has.",
    "removal-of-an-unrecorded-attempt": "A removal takes every attempt's results.",
    "suspicion-after-a-restart": "Others heed the suspicions of a restarted node.",
    "presence-ahead-of-its-route": "A request for the list of an earlier holder is retried.",
    "two-attempts-at-once": "An attempt publishes nothing after its retry has.",
    "verdict-from-a-delayed-frame": "A clogged link may bring an outdated verdict.",
    "second-holder-is-destroyed": "A shard moves to where it can have two copies.",
    "presence-dropped-in-a-lattice": "A renewal makes up for a dropped frame.",
    "refused-retry-after-a-restore": "A refusal is no end of the running attempt.",
    "upload-queued-behind-a-cancel": "A release spares a blob that was uploaded again.",
    "model-on-a-revoked-node": "A model without a node cannot answer.",
    "shard-of-a-deleted-job": "A shard that nobody can release waits for its deadline.",
    "refused-retry-gives-way": "A refused retry has no final status to keep.",
    "sink-cabled-to-a-destroyed-neighbour": "the coordinator replaces the sink",
    "shard-of-a-job-removed-at-its-last-guardian": "the guardian releases the shard",
    "two-records-with-one-number-after-a-wipe": "the new record spreads at once",
    "removal-queued-behind-a-follower": "the predecessor is not removed",
    "idle-after-a-lost-disk": "A node that returns without its shards gets work again.",
    "renewal-ahead-of-its-route": "A run outlasts an adoption that finds no route.",
    "restart-before-a-lease-expires": "A request for work ends a suspension.",
    "guardian-never-admitted": "A submission that was never accepted may lack a majority.",
    "offer-for-a-cancelled-pass": "A cancelled pass is not a late one.",
    "renewal-through-a-drained-station": "A lease outlasts a pass over a drained relay.",
    "second-holder-lost-between-contacts": "A dead node is not awaited for its passes.",
    "offer-to-a-retired-satellite": "A retirement is not a planned gap.",
    "adoption-and-handover-in-one-frame": "A leader may adopt a run just before it steps down.",
    "output-and-handover-in-one-frame": "A leader may pass on an output just before it steps down.",
    "second-holder-is-revoked": "A maker stops asking a revoked node for a copy.",
    "maker-that-knows-only-a-suspect": "A maker that is cut off waits for a second holder.",
    "failed-dial-resolves-a-tag": "A node that is known only from a dial gets a vertex.",
    "clock-offset-ends-an-outage": "An outage that moves into the past leaves no timer behind.",
    "correction-expired-on-a-fast-clock": "A fast clock discards no correction early.",
    "withdrawal-dropped-in-a-lattice": "A lost withdrawal of a suspicion is repaired.",
    "revived-job-behind-a-tombstone": "A revived job ends once its sink accepts results again.",
    "job-awaits-a-destroyed-maker": "A job keeps its blobs while it waits for lost outputs.",
    "damaged-proven-version": "A rollback gets a damaged file back from another node.",
    "only-copy-of-an-update-is-damaged": "An origin keeps asking for a file that no node has.",
    "notice-of-a-takeover-without-a-route": "A lost notice of a takeover is sent again.",
    "takeover-forgotten-by-both-sides": "An old origin sends no version to a node that it lost.",
    "proof-while-an-update-is-fetched": "A version is proven while its successor is on its way.",
    "refusal-without-its-reason": "A revoked node hears no refutation over refused links.",
    "taken-over-node-loses-its-disk": "An old origin remembers a takeover that the node forgets.",
    "retry-removed-before-a-restore": "A restored job may use a removed retry's number again.",
    "learner-of-a-restarted-leader": "A guardian that was never admitted is no part of a majority.",
    "removal-lost-by-a-majority": "A guardian keeps a job whose tombstones are all lost.",
    "node-reports-after-an-update": "An origin without its disk updates only the nodes it knows.",
    "takeover-of-a-node-that-was-taken-out": "No report contradicts the refusal of an order.",
}
"""The name of each stored scenario, and what it shows."""


@pytest.mark.long
@pytest.mark.parametrize("name", FINDINGS)
def test_a_scenario_that_once_failed_breaks_no_invariant(name):
    assert violation_in(name) == "", FINDINGS[name]
