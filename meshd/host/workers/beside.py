"""Runs a command beside a resident program, in a worker of its own that holds no slot.

The command may have to repair a full disk. Its scratch folder is then in memory, and so is a small
output until the origin has it.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import replace
from mmap import mmap
from pathlib import Path
from typing import TypeAlias

import trio

from meshd.core import ShardFinished
from meshd.core.folder_quota import scratch_limit
from meshd.core.shard_runs import ProgramAccess
from meshd.host.adapters.disk_space import free_bytes
from meshd.host.workers.pipe import Assignment, LentFiles
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.scratch import scratch_folder
from meshd.host.workers.shard_run import ShardRun, move_by_copy, worker_failure
from meshd.scheduler.residents.secrets import mask_output, overwrite_copies, split_unfinished
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError

LendFiles: TypeAlias = Callable[[ProgramAccess], AbstractAsyncContextManager[LentFiles]]
"""A function that lends a program's folder and a channel with its rights, for one block."""

MEMORY_SCRATCH_BYTES = 64 << 20
"""Free space below which a command gets scratch space in memory, and the most that it gets."""


class BesideRun(ShardRun):
    """The run of a command that gets a resident program's folder and rights."""

    async def run_alone(
        self,
        lend: LendFiles,
        sandbox: Sandbox,
        folders: tuple[Path, Path | None],
        workers: set[WorkerProcess],
    ) -> None:
        """Run the command in a new worker, which no later job gets, and post the result.

        Args:
            folders: The parents of scratch folders on the disk and in memory, if there is one.
            workers: The workers whose descendants may not use the daemon's control socket.
        """
        assert self.shard.beside
        async with AsyncExitStack() as held:
            held.callback(self.remove_output)
            try:
                files = await held.enter_async_context(lend(self.shard.beside))
                scratch = held.enter_context(scratch_folder("beside", self._choose(*folders)))
                worker = WorkerProcess(scratch / "0", sandbox, for_commands=True)
                workers.add(worker)
                held.callback(workers.discard, worker)
                held.push_async_callback(worker.kill)
                await worker.start(files.descriptors)
                finished = await self._run_command(worker, files, scratch / "output")
                await worker.kill()
                finished = await self._mask_result(finished)
                held.enter_context(self.blobs.until_posted())
                finished = await self._keep_output(finished)
            except (MeshError, OSError) as error:
                failure = worker_failure(error)
                finished = self.ended(failure.code, failure.message)
            self.finish(finished)

    def _choose(self, on_disk: Path, in_memory: Path | None) -> Path:
        """Return the parent of the scratch folder, and limit the run if that is in memory."""
        if not (in_memory and in_memory.is_dir()) or free_bytes(on_disk) >= MEMORY_SCRATCH_BYTES:
            return on_disk
        self.shard = replace(
            self.shard,
            scratch_bytes_max=min(scratch_limit(self.shard).size, MEMORY_SCRATCH_BYTES),
            output_bytes_max=min(self.shard.output_bytes_max, MEMORY_SCRATCH_BYTES),
        )
        return in_memory

    async def _run_command(
        self, worker: WorkerProcess, files: LentFiles, output: Path
    ) -> ShardFinished:
        cids = tuple(dict.fromkeys(self.shard.cids))
        if not self.blobs.are_on_disk(cids):
            await trio.to_thread.run_sync(self.blobs.flush)
        self.output = output
        with self.blobs.using(*cids) as paths:
            task = Assignment(
                self.shard,
                dict(zip(cids, map(str, paths), strict=True)),
                str(output),
                contents=self.shard.options.inline_contents,
                node_name=self.node_name,
                lent=files,
            )
            finished = await self._assign(worker, task)
        if finished.code != "ok":
            return finished
        return await self._take_archive(worker.run_folder.out_archive, finished)

    @property
    def _secrets(self) -> tuple[str, ...]:
        return self.shard.beside.secrets if self.shard.beside else ()

    def _log(self, text: str) -> None:
        super()._log(mask_output(text, self._secrets))

    def _ends(self, worker: WorkerProcess) -> list[str]:
        return [mask_output(text, self._secrets) for text in super()._ends(worker)]

    def _showable(self, data: bytes, *, is_last: bool) -> bytes:
        data = super()._showable(data, is_last=is_last)
        if not is_last:
            text, _ = split_unfinished(data.decode(errors="surrogateescape"), self._secrets)
            data = text.encode(errors="surrogateescape")
        masked = bytearray(data)
        overwrite_copies(masked, self._secrets)
        return bytes(masked)

    async def _mask_result(self, finished: ShardFinished) -> ShardFinished:
        """Mask the program's secrets in the command's error, its output and its other files."""
        if finished.code != "ok":
            return replace(finished, message=mask_output(finished.message, self._secrets))
        paths = filter(None, (self.output, self.archive)) if self._secrets else ()
        if any([await trio.to_thread.run_sync(_mask_file, path, self._secrets) for path in paths]):
            self._log("[secrets in its output are overwritten with asterisks]\n")
        return finished

    async def _keep_output(self, finished: ShardFinished) -> ShardFinished:
        """Give the output to the blob store, which keeps a small one in memory for another sink."""
        staged = self.output
        if finished.code != "ok" or staged is None:
            return finished
        if finished.output_bytes <= PUSHED_BYTES_MAX and self.archive is None:
            data = await trio.to_thread.run_sync(staged.read_bytes)
            is_sink = self.shard.beside and self.shard.beside.is_started_here
            hold = self.blobs.hold if is_sink else self.blobs.hold_without_room
            return replace(finished, output=hold(data), data=data)
        self.blobs.make_room(finished.output_bytes)
        self.output = self.blobs.fresh_path()
        await trio.to_thread.run_sync(move_by_copy, staged, self.output)
        return await self.store_output(finished)


def _mask_file(path: Path, secrets: tuple[str, ...]) -> bool:
    """Overwrite the secrets in a file, and return whether it had any."""
    if not path.stat().st_size:
        return False
    with path.open("r+b") as file, mmap(file.fileno(), 0) as data:
        return overwrite_copies(data, secrets)
