"""Serve a user's own HTTP server as a model.

A request enters at `response`, and `relay` sends it to a `replica`, whose server runs in a
`process`. The controller is that of every other served model.
"""
