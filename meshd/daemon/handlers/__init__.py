"""The handlers of the daemon's HTTP API, with one module per resource.

`meshd.daemon.operations` maps each request to its handler. A handler receives the daemon's context,
reads the node's state through immutable views between events, and changes that state only by
posting events.
"""
