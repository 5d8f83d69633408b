"""The code that runs inside a worker process. Read `main.py` first.

Nothing here imports trio or libp2p, so a worker starts quickly and holds no key. A worker process
is not a sandbox: it contains accidents, but not an attacker who can run native code.
"""
