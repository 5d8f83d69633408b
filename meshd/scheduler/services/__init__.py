"""Services: stateful programs that apply requests in turns, each of which runs as a job.

`service` defines what a node knows of one service, and `status` what it reports. `turn_driver` runs
the turns on the nodes that `turn_hosts` chooses. A service's state is stored either by the node
that started it (`unguarded`) or by a Raft group (`guarded`). For both kinds, `calls` carries
requests from a `caller` to a `server`, and `blob_leases` keeps the blobs that the `replies` name.
"""
