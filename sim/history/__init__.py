"""Histories of what clients asked and were told, and the check of meshd's promises against them.

The method is Jepsen's. `entries` defines a history, `log` records one, and `checker` judges it.
Nothing here imports the node or the simulator, so a history may also come from real daemons.
"""
