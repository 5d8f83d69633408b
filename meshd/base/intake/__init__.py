"""Tolerant parsers for the input that users supply: text files, tables, places and functions.

Read `text.py` first. `adapters/user_files.py` opens the files, and `sky/timescale.py` parses times.
Settings and job files use this package too, so it avoids slow imports.
"""
