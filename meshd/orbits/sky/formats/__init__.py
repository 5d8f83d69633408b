"""Parsers for orbital elements and ephemerides, with one module per file format.

Start with `detect.py`, which recognises a file's format and calls the right parser.
"""
