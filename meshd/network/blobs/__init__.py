"""Transfer of content-addressed files (blobs) between nodes, in pieces. Read `blobs.py` first.

`Blobs` fetches the blobs that this node needs. `fetch.py` holds the request window and timeouts of
each fetch, and `paths.py` spreads large fetches over several paths. `server.py` answers other
nodes' requests, and `pins.py` counts references to stored blobs. Drivers use `disk_effects.py` to
execute the resulting reads and writes.
"""
