"""Backs up a daemon's home into a folder, and restores it.

`snapshot.py` writes a backup and `restore.py` reads one. `manifest.py` defines its format, and
`home_files.py` says which files of a home belong in it. `row_damage.py` verifies the store's rows,
and `revocations.py` keeps a restore from undoing a revocation.
"""
