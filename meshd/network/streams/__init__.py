"""Reliable byte streams between programs on two nodes, written sans-I/O.

`connection` implements a TCP-like ordered stream on top of the mesh's packets. `admission` decides
which new streams a daemon accepts. `meshd.daemon.applications.streams` does the I/O for both.
"""
