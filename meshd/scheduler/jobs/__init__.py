"""Distributed execution of jobs: leasing shards to nodes, running them and collecting results.

`scheduler` is the package's state machine, and dispatches each event and message to a component.
Start with `coordinator`, which drives the jobs that this node leads. It uses `job` for the state of
one job, `leases` to track which node holds each shard, and `stages` to decide which shards can
start. The other components are:

- `shard_runner` runs shards for coordinators, including the one on its own node.
- `stealing` asks busy nodes for work when this node is idle.
- `sink` fetches and stores the results whose destination is this node.
- `replicator` replicates each job's record to several nodes with Raft.

`services` builds stateful programs on top of these, by running each step as a job. In messages and
arguments, the node that coordinates a job is called its "scheduler".
"""
