"""Distributed execution of jobs: leasing shards to nodes, running them and collecting results.

A node can have four roles in a job, and each role has a package:

- The `coordinator` drives the job, and decides where each shard runs.
- A `guardian` stores a copy of the job's record. The coordinator is the guardian that leads.
- A `holder` has the lease on a shard, and runs it.
- The `sink` fetches and stores the results.

The roles usually run on different nodes, so they talk only by messages. What they share, such as
`states` and `identity`, lies beside them. So does what joins the roles of one node: `scheduler` is
the state machine that dispatches each event to a role, and `catalogue` looks up jobs for the rest
of the node. In messages and arguments, a job's coordinator is called its "scheduler".
"""
