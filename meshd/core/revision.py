"""The revision number of a node's behaviour.

A recording stores the revision of the node that made it. Raise `REVISION` once in each release in
which the same events can lead to different effects.

A node can imitate the differences between revisions 0 to 3, which are listed here. Later
corrections apply to every revision, so an earlier recording replays up to the first decision that
a correction changes. `meshsim replay` then names the release that repeats the recording exactly.

- Revision 0 is release 0.1.0.
- In revision 1, exactly one end of a new link starts the exchange of gossip digests. A node's own
  statements survive a jump of the clock. A second daemon with the same key is reported. A new route
  triggers the retransmission of waiting letters.
- Revision 2 is release 0.2.0. A presence lists the node's features, and an unknown message does not
  close a link. Letters have quotas for each port and node. Timeouts of replies, receipts and
  handshakes follow the contact plan. Blobs use several paths, with delay-based windows. Nodes that
  have voted on a result may be asked again. A pipeline that has started has priority. Tiny shards
  and packets are batched. A job has guardians from its first state. Routes follow the measured
  delay of standing links, and a packet that loops waits for gossip.
- Revision 3 is release 0.3.0. It rewords the messages in notes and frames
  (`sim/released_wording.py`). A result includes the files that its program left in `out/`. A full
  sink evicts the results of jobs that have ended. Stopped services do not count towards the limit
  on services. A node with few slots still takes one shard of each other operator. A queue that
  shrinks slightly causes no beacon. A late neighbour does not keep a packet past its expiry.
  A coordinator without guardians gives a job up when it is invited into that job's group. A
  guardian that has been removed fetches no more checkpoints. Long leases are reviewed. A shard
  loses its checkpoint when one of its inputs is produced again.
- Revision 4 is release 0.4.0.
"""

REVISION = 4
"""The revision that this code implements, and writes into new recordings."""

RELEASE_OF_REVISION = {0: "0.1.0", 2: "0.2.0", 3: "0.3.0"}
"""The release that implements each earlier revision exactly. Revision 1 was never released."""
