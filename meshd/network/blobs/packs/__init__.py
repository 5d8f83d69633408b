"""Packs: blobs that cross a slow route as a compressed difference from blobs that have done so.

A pack is a blob itself, so it is fetched like any other. `requester.py` asks for one and offers
bases, and `provider.py` answers. `speeds.py` decides which routes are slow. Drivers use `work.py`
to make and unpack packs, whose format is in `segments.py`, and whose matches `matching.py` finds.
"""
