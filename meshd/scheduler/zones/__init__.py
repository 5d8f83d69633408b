"""Keeps a node in a lattice informed about the satellites beyond its neighbourhood.

`layout.py` divides a constellation into zones, segments and districts. `roll_call.py` sums the load
of each segment, and `aggregator.py` keeps the sums of a district. `liveness.py` holds the bitmap of
live satellites. `directory.py` caches the sums of other districts, from which `scout.py` finds far
satellites for some work. `docs/design/million.md` explains the design.
"""
