"""The clock, ids and threads of a client, and the cancellation of calls that run in threads."""

import os
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from http.client import HTTPConnection
from pathlib import Path

from meshd.base.resident_variables import FOLDER_VARIABLE
from meshd.host.adapters.home_folder import PROGRAM_DATA
from protocols.errors import MeshError

_current: ContextVar[CancelToken | None] = ContextVar("cancel_token", default=None)


class ClientMachine:
    """The computer on which a client runs. A simulation overrides it, to run in simulated time."""

    name = "this computer"
    """The name by which error messages refer to the machine."""

    long_poll_s = 60.0
    """Maximum duration of one long-polling request, after which the client sends a new one."""

    hash_seed = ""
    """The `PYTHONHASHSEED` of jobs that run a function, or "" to pass on that of this process."""

    models_servers = False
    """Whether a model replaces a user's server, which then needs no image and no packages."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary instant."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Pause briefly between two attempts, or raise `CallCancelled` in a cancelled call."""
        if token := _current.get():
            token.raise_if_cancelled()
        time.sleep(seconds)

    def random_id(self) -> str:
        """Return a new id of 16 hexadecimal digits."""
        return os.urandom(8).hex()

    def folder(self, home: Path | None) -> Path:
        """Return the folder for a program's own files, and create it if it is missing.

        Args:
            home: The home of the client's daemon, or None if the client uses a shared API.

        Raises:
            MeshError: "no-folder" if there is no home, or the folder cannot be created.
        """
        remedy = f"set {FOLDER_VARIABLE} to a folder that this program may write"
        if chosen := os.environ.get(FOLDER_VARIABLE):
            folder = Path(chosen).expanduser().absolute()
        elif home is None:
            message = "a client of a shared API has no folder on its daemon's disk"
            raise MeshError("no-folder", f"{message}; {remedy}")
        else:
            folder = home / PROGRAM_DATA
        try:
            # A missing home is not created, because its name may be misspelt.
            folder.mkdir(mode=0o700, parents=bool(chosen), exist_ok=True)
        except OSError as error:
            message = f"cannot create {folder}: {error.strerror}"
            raise MeshError("no-folder", f"{message}; check that path, or {remedy}") from None
        return folder

    def connection(self, answer_s: float | None) -> HTTPConnection | None:
        """Return an unopened connection to the machine's own node, or None to use a socket."""
        return None

    def cancellable(self, connection: HTTPConnection) -> AbstractContextManager[None]:
        """Return a context in which cancelling the current call shuts an open connection down."""
        token = _current.get()
        return token.watching(connection.sock) if token else nullcontext()

    def require_threads(self, feature: str, alternative: str) -> None:
        """Refuse a feature that needs concurrent threads, if this machine has none.

        Args:
            feature: The subject of the error message, such as "an executor".
            alternative: What the user can do instead, as an imperative.
        """

    def require_installation(self, key: str) -> None:
        """Refuse a key of a job, such as "image", if this machine's node installs no software."""

    def has_installed(self, requirements: Sequence[str]) -> bool:
        """Return whether resident programs find these packages without being sent any wheels."""
        return False

    def raise_if_stopped(self) -> None:
        """Raise the exception that has stopped this machine's simulation, if there is one."""

    def classify(self, error: MeshError) -> MeshError:
        """Return the exception to raise for an error response of the node."""
        return error

    async def run_blocking[T](self, call: Callable[[], T]) -> T:
        """Run a call in a worker thread. A cancelled task does not wait for that thread."""
        import anyio  # imported lazily, so that blocking programs do not load it

        own = anyio.CapacityLimiter(1)  # 40 blocked readers would exhaust the default limiter
        return await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=own)


class CallCancelled(BaseException):
    """Unwinds the thread of a call whose result nobody awaits any more."""


class CancelToken:
    """A cancellation token, with which one thread ends the blocking requests of another."""

    def __init__(self) -> None:
        self.is_cancelled = False
        self._sockets: list[socket.socket] = []
        self._lock = threading.RLock()  # The garbage collector may close a request at any time.

    def run[T](self, call: Callable[[], T]) -> T:
        """Make a call in this thread, and let `cancel` end the requests that it opens."""
        previous = _current.set(self)
        try:
            return call()
        finally:
            _current.reset(previous)

    def cancel(self) -> None:
        """Shut down the open requests, and make later ones raise `CallCancelled`."""
        with self._lock:
            self.is_cancelled = True
            for channel in self._sockets:
                hang_up(channel)

    def raise_if_cancelled(self) -> None:
        """Raise `CallCancelled` if `cancel` has been called."""
        if self.is_cancelled:
            raise CallCancelled

    @contextmanager
    def watching(self, channel: socket.socket) -> Iterator[None]:
        """Shut a socket down if `cancel` is called during the block."""
        # While a file refers to the socket, its descriptor cannot be closed and given to another.
        with channel.makefile("rb", buffering=0):
            with self._lock:
                self.raise_if_cancelled()
                self._sockets.append(channel)
            try:
                yield
            finally:
                with self._lock:
                    self._sockets.remove(channel)


def hang_up(channel: socket.socket) -> None:
    """Shut a socket down, which wakes any thread that is blocked on it."""
    with suppress(OSError):
        channel.shutdown(socket.SHUT_RDWR)
