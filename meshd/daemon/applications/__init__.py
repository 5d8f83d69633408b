"""What the daemon offers to the applications in `meshd/apps`: registration and reliable streams.

The node is unaware of applications, and relays forward their packets like any others.
"""
