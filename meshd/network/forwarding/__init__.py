"""Link management and hop-by-hop packet forwarding. Read `neighbours.py`, then `forwarder.py`.

`Neighbours` keeps one link open to each node with which the contact plan predicts a contact.
`dialing.py` decides which end dials and when it retries, `handshake.py` validates hello messages,
and `failure_detector.py` detects dead links with heartbeats. `standing_links.py`, `callers.py` and
`bootstrap.py` manage links that are not in the plan. `seeds.py` holds the bootstrap addresses, and
`planned_gaps.py` says when the plan explains why a node has no link.

`Forwarder` implements store-and-forward with custody transfer: it keeps each packet (`custody.py`)
until the next hop acknowledges it. Under load it combines small payloads into one packet
(`batching.py`), and for a slow route it compresses them (`compression.py`). `echo.py` answers
pings.

`flow_control.py` moves packets through the queue (`fair_queue.py`) and the send window (`lanes.py`)
of their next link. `full_links.py` tracks the queues that persist, and `detours.py` avoids them.
"""
