"""One node's view of its mesh, apart from routes: members, conditions, outages and clocks.

Start with `cluster.py`. The router applies events to the `Directory` of members, and every other
machine only reads it.
"""
