"""How nodes recognise a job whose process lasts from one batch to the next.

The mark is an argument of the job's command, so the job needs no new key. A node that does not know
it starts the command for each batch, and the command then runs the job's initializer each time.
"""

FUNCTION_FILE = "meshd-function.pyz"
"""The name of the zip application with a job's function and its submitter's modules."""

WARM_COMMAND = ("python", FUNCTION_FILE, "--initializer")
"""The command of every shard of a job that has a function and an initializer."""
