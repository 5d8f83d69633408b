"""The discrete-event simulator that runs meshd's real node logic on modelled machines.

Start with two classes. `Simulator` (simulator.py) takes events from a queue, passes each one to its
node and executes the effects that the node returns. `Host` (host.py) is the machine on which one
node runs, with its disk, blob store, clock and pending events. `sim.world` assembles a whole mesh
from them. This package does not depend on any other package of `sim`.
"""
