"""The three drivers that run a scenario's mesh, all behind the `Mesh` interface (mesh.py).

======  =========================  ====================  ========================================
driver  module                     nodes                 time, links and shards
======  =========================  ====================  ========================================
heap    heap/discrete_event.py     bare `Node` machines  all modelled; deterministic for a seed
full    daemons/simulated_time.py  whole daemons         simulated clock, libp2p without sockets
real    daemons/real_time.py       whole daemons, in     real loopback sockets, on which frames
                                   several processes     are delayed by each link's light time
======  =========================  ====================  ========================================

`scripts` steps a mesh of any driver, and `programs` runs users' code beside its nodes.
"""
