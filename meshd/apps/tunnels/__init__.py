"""Tunnels: TCP connections that are carried over streams to a port on another node."""
