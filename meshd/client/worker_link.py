"""The client's connection to one worker: a thread that writes frames and one that reads them."""

import codecs
import pickle
import queue
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from meshd.apps.executor.dispatch import Call, SendBatch
from meshd.apps.executor.inheritance import Inheritance
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.pickling import Need, stored_values
from meshd.apps.executor.schema import ExecutorReport
from meshd.apps.executor.script_folder import FolderMark, ScriptFolder, WorkerFiles
from meshd.apps.executor.shared_arrays import apply_writes
from meshd.apps.executor.worker.frames import (
    FileChange,
    FrameKind,
    FrameReader,
    LogSettings,
    Lookup,
    frame,
    raw_frame,
)
from meshd.apps.executor.worker.stray_files import stray_message
from meshd.client.connection import CHUNK_BYTES, Client, DuplexRequest
from meshd.client.executor_futures import MeshFuture
from meshd.client.executor_logging import handle_record, log_settings
from protocols.errors import MeshError


@dataclass(slots=True, eq=False)
class PendingCall(Call):
    """A call with all that is needed to send it again and to deliver its result."""

    code: tuple[bytes, bool] = (b"", False)
    """The pickled function, and whether one loaded copy of it may serve several calls."""
    arguments: tuple[Any, ...] | bytes | list[bytes] = ()
    """The positional arguments if all are plain, or else the pickled arguments and keywords.

    If they contain futures, this becomes a list of that pickle and the pickled results.
    """
    inputs: Sequence[Future[Any]] = ()
    """The futures among the arguments, for as long as the call is blocked."""
    needs: tuple[Need, ...] = ()
    mark: FolderMark = field(default=FolderMark())
    """The state of the script's folder when the call was submitted, or was unblocked."""
    future: MeshFuture[Any] = field(kw_only=True)

    def encoded_arguments(self) -> object:
        """Return the arguments as a batch carries them."""
        return self.arguments


class WorkerLink:
    """The pipe to one worker, as a full-duplex request to the daemon.

    The methods that send never block. The caller must hold the executor's lock for them.
    """

    def __init__(
        self,
        started: ExecutorReport,
        modules: OwnModules,
        inheritance: Inheritance,
        folder: ScriptFolder,
    ) -> None:
        assert started.worker is not None
        self.started = started
        self.number = started.worker
        self.is_ready = False
        self.is_killed = False
        """Whether the worker is being ended because a stopped call did not end."""
        self.has_state = False
        """Whether calls may have left state on the worker that a replacement would lack."""
        self.is_state_known = True
        """Whether the worker has reported on its state since its last answer."""
        self.handles: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        """The `PoolWorker` objects through which the program can still address the worker."""
        self.batches = 0
        """The number of batches that have been sent."""
        self.ending: Future[ExecutorReport] = Future()
        """The daemon's report of the worker's end."""
        self.parts: dict[int, bytearray] = {}
        """The pieces of large results that have arrived so far, by call number."""
        self.files = WorkerFiles()
        self.lost_writes = ""
        """Why writes to a shared array were lost, which fails the calls of the next answers."""
        self._modules = modules
        self._inheritance = inheritance
        self._folder = folder
        self._outbox: queue.SimpleQueue[bytes | SendBatch | FolderMark | None] = queue.SimpleQueue()
        self._sent_names: frozenset[str] = frozenset()
        self._sent_logging: LogSettings | None = None
        self._sent_values: set[str] = set()
        decoder = codecs.getincrementaldecoder("utf-8")
        self._decoders = {descriptor: decoder("replace") for descriptor in (1, 2)}

    def prepare(self, names: frozenset[str], needs: Sequence[Need]) -> None:
        """Send module names and logging settings if they changed, and missing stored values."""
        if (settings := log_settings()) != self._sent_logging:
            self._sent_logging = settings
            self._outbox.put(frame(FrameKind.LOGGING, settings))
        if names is not self._sent_names:
            self._sent_names = names
            self._outbox.put(frame(FrameKind.MODULES, names))
        for value in stored_values(needs) if needs else ():
            if value.cid not in self._sent_values:
                self._sent_values.add(value.cid)
                self._outbox.put(raw_frame(FrameKind.FETCH, value.cid.encode()))

    def send(self, message: bytes | SendBatch | FolderMark) -> None:
        """Queue a frame, a batch, or the files up to a mark. The writing thread encodes them."""
        self._outbox.put(message)

    def drop(self, cid: str) -> None:
        """Let the worker free a stored value, if it has received it."""
        if cid in self._sent_values:
            self._sent_values.remove(cid)
            self._outbox.put(raw_frame(FrameKind.DROP, cid.encode()))

    def close(self) -> None:
        """End the pipe after the queued frames, which releases the worker."""
        self._outbox.put(None)

    def run(self, client: Client, on_message: Callable[[WorkerLink, int, Any], None]) -> None:
        """Connect, and pass on the worker's messages until its pipe ends."""
        path = f"/v1/executors/{self.started.executor}/workers/{self.number}"
        with suppress(MeshError), client.duplex(path) as request:  # `ending` gives the reason
            threading.Thread(target=self._write, args=(request,), daemon=True).start()
            frames = FrameReader(request.read)
            while (received := frames.next_frame()) is not None:
                self._on_frame(received[0], pickle.loads(received[1]), on_message)

    def _on_frame(
        self, kind: int, message: Any, on_message: Callable[[WorkerLink, int, Any], None]
    ) -> None:
        match kind:
            case FrameKind.OUTPUT:
                self._print(*message)
            case FrameKind.RECORD:
                handle_record(message, self.started.node_name)
            case FrameKind.STATE:
                if message:
                    self.has_state = True
                self.is_state_known = True
            case FrameKind.IMPORT:
                self._outbox.put(frame(FrameKind.SOURCE, (message, self._answer(message))))
            case FrameKind.PART:
                self.parts.setdefault(message[0], bytearray()).extend(message[1])
            case FrameKind.ANSWERS | FrameKind.SPLIT | FrameKind.HANDED_BACK | FrameKind.READY:
                self.is_state_known &= kind != FrameKind.ANSWERS
                on_message(self, kind, message)
            case _:
                self._on_effect(kind, message)

    def _answer(self, question: Any) -> object:
        if isinstance(question, str):
            return self._modules.source(question)
        return self._inheritance.answer(self._modules, *question)

    def _on_effect(self, kind: int, message: Any) -> None:
        """Handle a message about something that a forked worker would share with this process."""
        match kind:
            case FrameKind.WARNING:
                self._inheritance.warn(f"{message} (on {self.started.node_name})")
            case FrameKind.WRITES:
                self.lost_writes = apply_writes(message) or self.lost_writes
            case FrameKind.FILE_PART:
                self._folder.stage(self.files, message)
            case FrameKind.SAVED:
                self.files.on_saved(message[0], FileChange(*message[1:]))
            case FrameKind.LOOKUP:
                self.files.lookups.setdefault(message[0], []).append(Lookup(*message[1:]))
            case FrameKind.OUTSIDE:
                self._check_shared(*message)

    def _check_shared(self, number: int, path: str, inode: int | None) -> None:
        """Fail a call that has saved a file in vain, unless this process sees the same file.

        A folder that the node's owner has made writable keeps the file, which only gets a warning.
        """
        with suppress(OSError):
            if inode is not None and Path(path).stat().st_ino == inode:
                return
        if inode is None or path.startswith(("/tmp/", "/var/tmp/")):
            remedy = "use a relative path below your folder, which comes back"
            self.files.lost.setdefault(number, OSError(stray_message(path, remedy)))
            return
        message = f"a call has written {path}, which stays on {self.started.node_name}"
        self._inheritance.warn(f"{message}; only relative paths below your folder come back")

    def _print(self, descriptor: int, data: bytes) -> None:
        """Write what a call has printed to the same stream of this process, unchanged."""
        stream = sys.stdout if descriptor == 1 else sys.stderr
        text = self._decoders[descriptor].decode(data)
        with suppress(AttributeError, OSError, ValueError):  # The stream is missing or closed.
            try:
                stream.write(text)
            except UnicodeEncodeError:
                stream.write(text.encode("ascii", "backslashreplace").decode())
            stream.flush()

    def _write(self, request: DuplexRequest) -> None:
        while (message := self._outbox.get()) is not None:
            data = self._encode(message)
            del message  # The calls hold their stored values.
            for offset in range(0, len(data), CHUNK_BYTES):
                if not request.write(data[offset : offset + CHUNK_BYTES]):
                    return
        request.write(b"")

    def _encode(self, message: bytes | SendBatch | FolderMark) -> bytes:
        if isinstance(message, bytes):
            return message
        if isinstance(message, FolderMark):
            return self._files_frame(message.changes)
        marks = (call.mark.changes for call in message.calls if isinstance(call, PendingCall))
        return self._files_frame(max(marks)) + _batch_frame(message)

    def _files_frame(self, changes: int) -> bytes:
        """Return the files that calls had saved by some moment, if the worker lacks any."""
        if changes <= self.files.position:
            return b""
        return frame(FrameKind.FILES, self._folder.updates(self.files, changes))


def _batch_frame(batch: SendBatch) -> bytes:
    """Encode a batch, with each distinct function once."""
    functions: dict[tuple[bytes, bool], int] = {}
    calls = []
    for call in batch.calls:
        assert isinstance(call, PendingCall)
        index = functions.setdefault(call.code, len(functions))
        calls.append((call.number, index, call.encoded_arguments()))
    is_movable = batch.calls[0].worker is None
    message = (list(functions), calls, batch.is_careful, is_movable, batch.patience_ns)
    return frame(FrameKind.BATCH, message)
