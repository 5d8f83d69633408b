"""The code that runs inside a worker process. Read `main.py` first.

Nothing here imports trio or libp2p, so a worker starts quickly and holds no key. What a worker or
its command can reach is decided in `meshd/host/workers/sandbox`.
"""
