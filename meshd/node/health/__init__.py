"""Health reports, by which a node's problems reach the ground without anybody logging in.

`health.py` has the state machine, which decides when to publish. It keeps this node's problems in
`own_problems.py`, and those of other nodes in `dossiers.py`.
"""
