"""The parts of `Mesh.executor()` that need no daemon.

`dispatch` decides how calls are batched and retried, and is sans-I/O. `pickling` serializes calls,
`own_modules` finds the caller's own files, and `edited_modules` those that changed after their
import. `snapshot` records the variables of those modules, which `worker/variables.py` compares.
`worker` is the program that runs the calls on a node, and `program` packs it into a job.
`meshd/client/executor.py` joins these parts to a daemon.

Everything here imports with only the standard library, msgspec and cloudpickle.
"""
