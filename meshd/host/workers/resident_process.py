"""Runs one process of a resident program in a worker of its own, which holds no slot."""

import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec
import psutil
import trio

import meshd
from meshd.base.python_version import python_version
from meshd.core import Event, ResidentLogged, ResidentStarted, RunResident, RunShard, ShardFinished
from meshd.core.folder_quota import FolderAccount
from meshd.core.shortage import SHORTAGES
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.disk_space import free_bytes
from meshd.host.workers.child.passing_errors import shortage_in
from meshd.host.workers.child.watch import folder_use
from meshd.host.workers.gpus.lender import DeviceLender, DeviceLoan
from meshd.host.workers.pipe import LISTENING, STARTED, Assignment, ResidentFiles
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.prepared_commands import prepared_command
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.pythons import NodePythons
from meshd.host.workers.resident_folders import mark_of, sole_use
from meshd.host.workers.resident_log import LogBatcher
from meshd.host.workers.run_blobs import RunBlobs
from meshd.host.workers.sandbox.advice import sandbox_advice
from meshd.host.workers.scratch import scratch_folder
from protocols.errors import MeshError
from protocols.jobspec import STOP_GRACE_S
from protocols.platforms import ANY_PYTHON

_LAUNCH = "import sys; sys.path += {!a}; from meshd.client.resident_main import main; main()"
"""The code that starts a function. Its requirements take precedence over the daemon's packages."""


@dataclass(frozen=True, slots=True)
class ResidentHost:
    """The parts of a daemon with which its resident programs run."""

    pool: WorkerPool
    """The pool whose sandbox and temporary folder the programs share with jobs."""
    blobs: BlobStore
    pythons: NodePythons
    post: Callable[[Event], None]
    node_name: str
    gpus: DeviceLender = field(default_factory=DeviceLender)


class ResidentProcess:
    """One run of a resident program, which keeps its own files in `folder`.

    Args:
        http_port: The setting of a served server, which runs as such a program, or else None.
    """

    def __init__(
        self, host: ResidentHost, order: RunResident, folder: Path, http_port: int | None = None
    ) -> None:
        self._http_port = http_port
        self._host = host
        self._order = order
        self._folder = folder.resolve()
        self._until_stop = trio.CancelScope()
        self._worker: WorkerProcess | None = None
        """The worker, once it has been sent the command."""
        self._loan = DeviceLoan()
        self._cpu_s = 0.0
        self.code = ""
        """The code of an end that is not the program's own doing, or "" if there has been none."""

    def stop(self) -> None:
        """Have the program sent its stop signal, and killed after `STOP_GRACE_S`."""
        self._until_stop.cancel()

    async def run(self, channel: int) -> str:
        """Run the program until all its processes have ended, and return why it has failed, or "".

        Args:
            channel: The program's end of the socket through which it reaches its daemon.
        """
        try:
            log = LogBatcher(self._post_log)
        except OSError as error:
            return cannot_run(error)
        with closing(log):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(log.follow)
                message = await self._run_logged(log, channel)
                nursery.cancel_scope.cancel()
        return message

    def take_cpu_seconds(self) -> float:
        """Return the CPU time that the program has used since the last call. This may block."""
        before = self._cpu_s
        if self._worker is not None and (pid := self._worker.pid):
            with suppress(psutil.Error, OSError):  # The next call counts what this one misses.
                times = [each.cpu_times() for each in psutil.Process(pid).children(recursive=True)]
                self._cpu_s = sum(
                    each.user + each.system + each.children_user + each.children_system
                    for each in times
                )
        return max(0.0, self._cpu_s - before)

    async def _run_logged(self, log: LogBatcher, channel: int) -> str:
        """Run the program, and return why it has failed once its worker is gone, or ""."""
        shortages = self._host.pool.shortages
        watched = shortages.watch_program()
        try:
            ended = await self._run_to_end(log, channel)
        except MeshError as error:
            ended = ShardFinished("", error.code, error.message)
        except (OSError, psutil.Error) as error:
            if (shortage := shortage_in(error)) is None:
                return cannot_run(error)
            ended = ShardFinished("", shortage.code, shortage.message)
        if self._worker is None or ended.code == "crashed":  # No worker has judged this end.
            ended = watched.explain(ended)
        if ended.code in SHORTAGES:
            ended = shortages.watch_program().blame(ended)
        if ended.code in ("ok", "command-failed"):
            return ended.message
        self.code = ended.code
        return f"{ended.message} [{ended.code}]"

    async def _run_to_end(self, log: LogBatcher, channel: int) -> ShardFinished:
        ended = ShardFinished("", "ok")
        lending = self._host.gpus.lend(self._order.shard.gpus)
        async with AsyncExitStack() as held:
            with self._until_stop:
                lock = await held.enter_async_context(sole_use(self._folder))
                self._loan = await held.enter_async_context(lending)
                mark = mark_of(self._folder)
                account = await trio.to_thread.run_sync(self._open_account)
                files = ResidentFiles(bytes(self._folder), mark, log.writer, channel, lock, account)
                files = files._replace(http_port=self._http_port)
                self._worker = await self._start(held, files, log)
                ended = await self._await_end(self._worker, log, account)
            if self._until_stop.cancelled_caught and self._worker and not self._loan.failure:
                with trio.move_on_after(STOP_GRACE_S):
                    await self._worker.stop_command()
        return self._loan.judge(ended)

    def _open_account(self) -> FolderAccount:
        order = self._order
        use = folder_use(self._folder)
        return order.account.at_start(use, free_bytes(self._folder), is_trial=order.is_trial)

    async def _start(
        self, held: AsyncExitStack, files: ResidentFiles, log: LogBatcher
    ) -> WorkerProcess:
        """Prepare the program and send it to a new worker. `held` ends and releases everything."""
        host = self._host
        if host.pool.folder is None:
            raise MeshError("command-not-allowed", "this daemon starts no real processes")
        shard = self._order.shard
        if function := self._order.settings.function:
            shard = _calling(shard, function)
        cids = tuple(dict.fromkeys(shard.cids))
        if not host.blobs.are_on_disk(cids):
            await trio.to_thread.run_sync(host.blobs.flush)
        paths = dict(zip(cids, map(str, held.enter_context(host.blobs.using(*cids))), strict=True))
        blobs = RunBlobs(host.blobs, shard)
        await blobs.verify_direct()
        prepared = prepared_command(shard, paths, host.pythons, blobs, log.add)
        command = await held.enter_async_context(prepared)
        log.add(command.note)
        scratch = held.enter_context(scratch_folder("resident", host.pool.folder))
        worker = WorkerProcess(scratch / "0", host.pool.sandbox, for_commands=True)
        self._loan.give_to(worker, self._until_stop.cancel)
        if self._loan.failure is not None:
            raise self._loan.failure
        host.pool.resident_workers.add(worker)
        held.callback(host.pool.resident_workers.discard, worker)
        held.push_async_callback(worker.kill)
        await worker.start((files.log, files.channel, files.lock))
        output = str(scratch / "output")
        task = Assignment(command.shard, paths, output, node_name=host.node_name, resident=files)
        await worker.send(task, command.exposed, command.image)
        return worker

    async def _await_end(
        self, worker: WorkerProcess, log: LogBatcher, account: FolderAccount
    ) -> ShardFinished:
        while (reply := await worker.receive()).code in (STARTED, LISTENING):
            if reply.code == STARTED:
                self._host.post(ResidentStarted(self._order.run, account))
        if reply.code != "command-failed":
            return reply
        advice = sandbox_advice(log.last_line(), worker.confinement, has_gpu=bool(worker.gpus))
        message = ": ".join(filter(None, (reply.message, log.last_line())))
        return replace(reply, message=message + advice)

    def _post_log(self, text: str) -> None:
        self._host.post(ResidentLogged(self._order.run, text))


def cannot_run(error: Exception) -> str:
    """Return the message of a run for which the machine lacks a resource."""
    return f"the node cannot run the program: {error}; check its disk and its limit of open files"


def _calling(shard: RunShard, function: str) -> RunShard:
    """Return a shard whose command calls a function, with the daemon's Python and its client."""
    options = shard.options
    if not options.environments:
        options = msgspec.structs.replace(options, python=None)
    elif ANY_PYTHON in options.environments:
        options = msgspec.structs.replace(options, python=python_version())
    elif options.python != python_version():
        message = (
            f"its requirements are for Python {options.python}, but a function runs with its "
            f"daemon's Python {python_version()}; start it from that version"
        )
        raise MeshError("environment-failed", message)
    packages = [path for path in sys.path if path.endswith(("site-packages", "dist-packages"))]
    code = _LAUNCH.format([str(Path(meshd.__path__[0]).parent), *packages])
    python = "python" if options.environments else sys.executable
    return replace(shard, command=(python, "-P", "-c", code, function), given_options=options)
