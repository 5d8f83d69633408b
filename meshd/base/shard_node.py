"""Names the environment variable by which a program knows that it runs as a shard, and where."""

NODE_VARIABLE = "MESHD_WORKER_NODE"
"""Environment variable with the name of the node that runs a command.

The package that an executor sends to its workers repeats the name, because it cannot import meshd.
"""
