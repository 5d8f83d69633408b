"""The registration and the reliable streams that the daemon offers to `meshd/apps`.

The node is unaware of applications, and relays forward their packets like any others.
"""
