"""Makes Dask's disk shuffle work on workers that share no disk.

Without a `distributed` client, Dask shuffles through a `partd` store, which is a folder. One task
creates the store, one task for each input appends to it, and after a barrier one task for each
output reads it. A store is pickled as its path, and a missing file reads as an empty partition, so
on several machines the shuffle would lose rows in silence.

Dask's settings cannot prevent that, because a bag chooses its shuffle when the graph is built.
Instead, the store is created in the caller and stays there, while the tasks run on workers with a
proxy (`meshd/apps/executor/worker/dask_tasks.py`). What a task appends comes back with its result,
so a task that is retried after the loss of a worker appends only once. A task that reads ends at
that point, and is sent again with the partition that it asked for.

This module imports neither Dask nor `partd`, which are optional.
"""

import operator
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from meshd.apps.executor.pickling import Named
from meshd.apps.executor.worker.frames import PACKAGE

_STORE_PREFIXES = ("partd-", "zpartd-")
"""The beginnings of the Dask keys of the tasks that create a store, for bags and for dataframes."""

_RUN_BATCH = Named(f"{PACKAGE}.dask_tasks:run_batch")
"""The function on a worker that runs tasks which use no store."""

_RUN_TASK = Named(f"{PACKAGE}.dask_tasks:run_with_stores")
"""The function on a worker that runs one task with proxies for its stores."""

Submit = Callable[..., Future[Any]]
"""The `submit` method of an executor."""

Entry = tuple[Any, ...]
"""One task of a batch: its key, the packed task and inputs, `dumps`, `loads` and further items."""


def is_dask_batch(fn: object) -> bool:
    """Return whether a call is a batch of tasks from one of Dask's local schedulers."""
    execute = getattr(sys.modules.get("dask.local"), "batch_execute_tasks", None)
    return execute is not None and fn is execute


def submit_dask_batch(submit: Submit, execute: Any, args: tuple[Any, ...]) -> Future[Any]:
    """Run a call for which `is_dask_batch` holds, and return the future of its tasks' outcomes.

    If a task creates or uses a store, a thread runs the batch's tasks in turn. The threads are few,
    because Dask submits at most one batch for each worker.
    """
    (batch,) = args
    if not any(_creates_store(entry) or _stores_of(entry) for entry in batch):
        return submit(operator.call, _RUN_BATCH, execute, batch)
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result([_run_entry(submit, execute, entry) for entry in batch])
        except BaseException as error:  # noqa: BLE001 (Dask waits for the future, whatever happens)
            future.set_exception(error)

    threading.Thread(target=run, name="meshd-dask-shuffle", daemon=True).start()
    return future


def _run_entry(submit: Submit, execute: Any, entry: Entry) -> Any:
    """Run one task, apply its appends to the caller's stores, and return Dask's outcome."""
    if _creates_store(entry):
        return execute([entry])[0]
    stores = _stores_of(entry)
    if not stores:
        return submit(operator.call, _RUN_BATCH, execute, [entry]).result()[0]
    key, packed, dumps, loads, *rest = entry
    task, inputs = loads(packed)
    others = {name: value for name, value in inputs.items() if name not in stores}
    unpacked = (key, (task, others), dumps, tuple, *rest)  # As `loads`, `tuple` changes nothing.
    sent: dict[Any, dict[Any, Any]] = {name: {} for name in stores}
    applied = 0
    while True:  # Each round but the last adds a partition, and Dask's tasks read one of a store.
        call = submit(operator.call, _RUN_TASK, execute, unpacked, sent)
        outcome, appends, missing = call.result()
        # A fused task appends before it reads, so its next round repeats those appends.
        for name, data in appends[applied:]:
            stores[name].append(data)
        applied = len(appends)
        if not missing:
            return outcome
        for name, partition in missing:
            sent[name][partition] = stores[name].get(partition)


def _creates_store(entry: Entry) -> bool:
    match entry[0]:
        case (str(name),):
            return name.startswith(_STORE_PREFIXES)
    return False


def _stores_of(entry: Entry) -> dict[Any, Any]:
    """Return the stores among a task's inputs, by their Dask key."""
    _, packed, _, loads, *_ = entry
    core = sys.modules.get("partd.core")
    # Dask's multiprocessing scheduler pickles each task itself, and most need not be loaded here.
    if core is None or (isinstance(packed, bytes) and b"partd" not in packed):
        return {}
    _, inputs = loads(packed)
    return {name: value for name, value in inputs.items() if isinstance(value, core.Interface)}
