"""The names of the promises that a history is checked against, as in docs/guide/promises.md."""

KEPT = "acknowledged means kept"
"""The promise that an accepted job ends with its results, and that a stored letter arrives."""

ONE_RESULT = "one result for each shard"
"""The promise that all clients see the same result, computed from the submitter's own inputs."""

LETTERS_ONCE = "letters once and in order"
"""The promise that a confirmed letter is not read again, and that a stream keeps its order."""

BYTES_ONCE = "stream bytes at most once"
"""The promise that a stream's receiver reads a prefix of what was written."""

STOP_IS_FINAL = "a stop is final"
"""The promise that an ended job, or a stopped model or service, never comes back."""

ONE_MODEL = "one name means one model"
"""The promise that all nodes agree which model has a name, once partitions have healed."""

ONE_HISTORY = "a service has one history"
"""The promise that the answers of a service with guardians are linearizable."""
