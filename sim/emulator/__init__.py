"""Runs unmodified programs over real IP under a moving constellation.

Each site with programs has a network namespace with a TUN device. One process reads every packet
from those devices, passes it through the queue and delay of each link on its route, and writes it
to the device of its destination. Routes are computed ahead, in the process of the command.

Read `session.py` first, then `process.py` and `loop.py`.

The processes inside the namespaces import this package and must start quickly, so this file
imports nothing.
"""
