"""Raft consensus for a single record, which several nodes replicate so that it survives failures.

Start with `raft`, whose `RaftNode` is one member of a Raft group. `state` defines what a member
persists and what its methods return, `leader` tracks the progress of each follower,
`admission` decides when a node without a record may vote, and `reconfiguration` replaces failed
members. `register` is the one row that can be replaced. The rows are otherwise opaque here:
`meshd.scheduler.jobs` defines their meaning and runs one Raft group for each job.
"""
