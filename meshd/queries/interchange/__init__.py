"""Reads and writes contact plans, routes and orbital elements in other projects' formats.

Each format has its own module. Start with `ion.py`, which both reads and writes.
"""
