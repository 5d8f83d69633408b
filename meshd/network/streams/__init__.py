"""Reliable byte streams between programs on two nodes, written sans-I/O.

`connection` implements a TCP-like ordered stream on top of the mesh's packets. `exposure` decides
which hosts and ports other nodes may reach through a tunnel. `meshd.daemon.applications` does the
I/O for both.
"""
