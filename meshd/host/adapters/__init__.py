"""Adapters that connect a daemon's sans-I/O node to the network, the disk, its key and the clock.

`libp2p/` carries the links, `store.py` holds the key-value rows, `blob_store.py` holds the blobs,
and `clock.py` provides mission time. Each implements an interface of `meshd/core/ports.py`.
`identity.py` manages the node's key.
"""
