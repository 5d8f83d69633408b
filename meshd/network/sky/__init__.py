"""The distribution of versions of the sky through a mesh.

Read `versions.py`, the state machine, first. `manifests.py` bounds what it holds, `sources.py`
chooses the node from which it fetches, and `authority.py` limits a version to its author's sites.
"""
