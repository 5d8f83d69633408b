"""The data that the dashboard draws, in the same form for a live daemon and a finished simulation.

`schema.py` defines the records. `prediction.py` builds the ones that follow from a contact plan,
`lattice.py` those that follow from a lattice, and `shard_history.py` tracks where shards ran. The
web page itself is in `meshd/dashboard`.
"""
