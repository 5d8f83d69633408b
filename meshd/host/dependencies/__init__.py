"""Turns a Python program's requirements into wheels, on the caller's machine.

`resolve` has uv choose and fetch the packages for one platform, and caches the result.
`origins` reads the sources and indexes that a project declares.
`index_settings` passes the user's pip settings on to uv, and `wheels` packs what uv has installed.
`shebangs` handles the first lines of a wheel's scripts. `script_header` reads a script's inline
metadata (PEP 723). `meshd/host/workers/environments.py` builds the environment on a node.

Everything except `script_header` imports with only the standard library and msgspec.
"""
