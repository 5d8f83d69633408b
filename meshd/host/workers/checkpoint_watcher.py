"""Copies the checkpoints that a running program saves to the blob store."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import trio

from meshd.core import Event, RunShard, ShardCheckpointed, ShardLogged
from meshd.host.adapters.blob_files import hash_file
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.control_groups import kernel_counts
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.gpus.lender import DeviceLender
from meshd.host.workers.sandbox.beneath import open_beneath
from protocols.errors import MeshError
from protocols.types import SECOND, Cid

CHECKPOINT_PAUSE_MIN_S = 0.5
"""Minimum interval between copies of a program's checkpoint, whatever its job requests."""

_COPY_BYTES = 1 << 20
"""Size of the chunks in which a checkpoint is copied."""


class CheckpointWatcher:
    """Copies a running program's checkpoints to the blob store, at most once per job interval.

    A program saves a checkpoint by writing a temporary file and renaming it to `out/state`. A later
    run of the shard receives the newest checkpoint as `in/state`. The program controls the file, so
    symlinks are not followed and the size is limited to the shard's output limit.
    """

    def __init__(
        self,
        shard: RunShard,
        blobs: BlobStore,
        post: Callable[[Event], None],
        begun: float,
        gpus: DeviceLender,
    ) -> None:
        self._gpus = gpus
        self._shard = shard
        self._blobs = blobs
        self._post = post
        self._pause_s = max(CHECKPOINT_PAUSE_MIN_S, shard.checkpoint_ns / SECOND)
        self._due = begun + self._pause_s
        self._last: tuple[int, int, int] | None = None
        """The inode, modification time and size of the last checkpoint copied, or None."""
        self._counts = kernel_counts() if shard.checkpoint_ns else None

    async def poll(self, folder: RunFolder, now: float) -> None:
        """Store the checkpoint in `folder` and post `ShardCheckpointed`, if it is new and due.

        A failure to store it is written to the shard's log, and the run continues.
        """
        if not self._shard.checkpoint_ns or now < self._due:
            return
        self._due = now + self._pause_s
        target = self._blobs.fresh_path()
        try:
            if not await trio.to_thread.run_sync(self._copy, folder, target):
                return
            if (counts := kernel_counts()) != self._counts:
                # The run may have been harmed. If it still runs at the next poll, it was not.
                self._counts = counts
                self._last = None
                return
            if not await self._gpus.are_sound(self._shard.gpus):
                return
            cid, size, checksums = await trio.to_thread.run_sync(hash_file, target)
            self._blobs.adopt(target, cid, size, checksums)
        except (OSError, MeshError) as error:
            if not isinstance(error, MeshError) or error.code != "output-limit":
                self._last = None  # The next poll tries the same checkpoint again.
            text = f"[its checkpoint could not be saved: {error}]\n"
            self._post(ShardLogged(self._shard.run, text))
        else:
            self._post(ShardCheckpointed(self._shard.run, Cid(cid)))
        finally:
            with contextlib.suppress(OSError):
                target.unlink()

    def _copy(self, folder: RunFolder, target: Path) -> bool:
        """Copy the checkpoint to `target` if it has changed, and return whether it was copied.

        Raises:
            MeshError: "output-limit" if the checkpoint is larger than the shard's output limit.
        """
        try:
            file = open_beneath(folder.folder.parent, folder.state)
        except FileNotFoundError:  # the program has saved nothing yet
            return False
        with file:
            status = os.fstat(file.fileno())
            version = (status.st_ino, status.st_mtime_ns, status.st_size)
            if version == self._last:
                return False
            self._last = version
            left = self._shard.output_bytes_max
            with target.open("wb") as copy:
                while data := file.read(_COPY_BYTES):
                    left -= len(data)
                    if left < 0:
                        message = f"it exceeds the limit of {self._shard.output_bytes_max} bytes"
                        raise MeshError("output-limit", message)
                    copy.write(data)
        return True
