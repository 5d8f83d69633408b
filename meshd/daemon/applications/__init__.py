"""Applications that run in the daemon on top of the node's packets: tunnels and model serving.

The node is unaware of these applications, and relays forward their packets like any others. The
daemon imports each module only when it is first needed (see `loader`).
"""
