"""The three drivers that run a scenario's mesh, all behind the `Mesh` interface (mesh.py).

======  ==================  ========================  ==========================================
driver  module              nodes                     time, links and shards
======  ==================  ========================  ==========================================
heap    discrete_event.py   bare `Node` machines      all modelled; deterministic for each seed
full    simulated_time.py   whole daemons             simulated clock, libp2p without sockets
real    real_time.py        whole daemons, in         real loopback sockets; frames are delayed
                            several processes         by the light time of each link
======  ==================  ========================  ==========================================
"""
