"""The scheduler decides where work runs, and keeps jobs alive through failures.

`placement` picks the node that finishes a shard first, and `power` models batteries and heat.
`jobs` leases shards and collects results, and `replication` keeps each job's state in a Raft group.
`zones` sums up the free capacity of a lattice. Three packages are built on jobs: `services` runs
stateful programs, `standing` starts a job for each new file, and `recovery` follows a restore.
`residents` keeps programs running beside their nodes.
"""
