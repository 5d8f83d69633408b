"""Transfer of content-addressed files (blobs) between nodes, in pieces. Read `blobs.py` first.

`Blobs` fetches the blobs that this node needs. `choice.py` ranks the nodes that may have a blob,
and `queues.py` and `sources.py` queue the fetches from each of them, between which `moves.py` moves
them. `fetch.py` holds the request window and timeouts of each fetch, `requests.py` sends its
requests, and `paths.py` spreads large fetches over several paths. On a slow route, `packs` has a
blob travel as a compressed difference.

`server.py` answers other nodes' requests, with `referrals.py` and `turns.py` to spare slow links.
`waiters.py` holds the requests for blobs that have yet to arrive.

`holds.py` records who needs each blob, `pins.py` which are stored, and `repairs.py` replaces lost
ones. Drivers use `disk_effects.py` to execute the resulting reads and writes.
"""
