"""Placement: the choice of the node that runs each shard.

This package holds no job state. A job's coordinator sends it a request and gets back a node for
each shard. Read `request` first, then `broker`, which answers a request in four steps:

1. `node_loads` lists the nearest candidate nodes from their load beacons, and `constraints` removes
   those on which the job may not run.
2. `candidates` turns the list into a table of arrays and adds the energy cost. `transfer_cost` adds
   the time needed to send the inputs.
3. `auction` probes a sample of the best candidates for their start times. On each probed node,
   `slots` computes the answer.
4. `earliest_finish` assigns each shard to the node whose result would arrive first (HEFT).

`explain` reports why a node was chosen, and `replicas` picks the nodes that replicate a job's
state. Services, executors and other work share the rules in `eligibility` and `job_keys`.
"""
