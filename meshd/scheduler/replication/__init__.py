"""Raft consensus for a single record, which several nodes replicate so that it survives failures.

Start with `raft`, whose `RaftNode` is one member of a Raft group. `config` is what its owner
supplies, `state` defines what a member persists and what its methods return, `leader` tracks the
progress of each follower, `admission` decides when a node without a record may vote, and
`reconfiguration` replaces failed members. `register` covers the rows that can be replaced. The rows
are otherwise opaque here: `meshd.scheduler.jobs` defines their meaning and runs one Raft group for
each job. `sleep` and `quiescence` save the heartbeats of idle groups.
"""
