"""The records of the control API for executors, which run a Python program's calls on workers."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema.base import JsonObject, Request

WORKERS_MAX = 256
"""Maximum number of workers of one executor."""


class OpenExecutorRequest(Request, frozen=True):
    """A request to keep up to a number of workers running, for as long as the request lasts."""

    spec: JsonObject
    """The `JobSpec` of one worker: a piped job of one shard, whose blobs are uploaded."""
    workers: Annotated[int, Meta(ge=1, le=WORKERS_MAX)]
    """Maximum number of workers at a time."""
    wait_s: Annotated[float, Meta(ge=0)] | None = None
    """Seconds for which no node may qualify before the executor fails.

    By default it fails at once if none qualifies at the start, and after 120 s later on.
    """


class ExecutorDemand(Request, frozen=True):
    """A client's report of its need for workers, which holds until its next one."""

    calls: Literal["none", "running", "waiting"]
    """Whether there are no unfinished calls, all have a worker, or some are waiting for one."""
    idle: Annotated[tuple[int, ...], Meta(max_length=WORKERS_MAX)] = ()
    """Numbers of the idle workers without state, which may give their slots to waiting work."""


class ExecutorReport(msgspec.Struct, omit_defaults=True):
    """One change in the state of an executor or of one of its workers."""

    event: Literal["opened", "waiting", "started", "retiring", "ended", "failed"]
    """The kind of change.

    `opened`: the executor exists. `waiting`: it has had no worker for some seconds. `started`: a
    worker's pipe can be attached. `retiring`: the client should finish the worker's calls and close
    its pipe. `ended`: a worker is gone, or could not start. `failed`: the executor has given up.
    """
    executor: str
    """Id of the executor."""
    worker: int | None = None
    """The worker's number, which is never reused within the executor."""
    index: int | None = None
    """The worker's index, below the maximum number of workers. Its replacement takes it over."""
    job: str = ""
    """Id of the job whose only shard is the worker."""
    node: str = ""
    """Id of the worker's node."""
    node_name: str = ""
    """Name of the worker's node."""
    code: str = ""
    """The error code that says why a worker ended or the executor failed.

    A `retiring` report with the code `idle` may be ignored if the worker has since been used.
    One with the code `wall-limit` says that half of the worker's time has passed.
    """
    message: str = ""
    """The reason for the change, for people. With `opened`, it is a warning or empty."""
    crashed: bool = False
    """Whether the worker's process died, and all that it wrote to its pipe has been passed on."""
