"""Resident programs, which run beside a node for as long as its daemon does.

On the node that starts a program, `rollout.py` decides which order each node gets, and `origin.py`
delivers it. On the nodes that run it, `member.py` takes orders and reports, and `supervisor.py`
keeps the process alive. `residents.py` joins both sides into one of the node's machines.
"""
