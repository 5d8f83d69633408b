"""A local mesh: daemons in separate processes of this machine, with a topology and faults.

`layout` says which daemons and links there should be, and `mesh` brings that about. `process`
controls one daemon's process, `links` injects link faults, and `logs` merges the daemons' logs.
"""
