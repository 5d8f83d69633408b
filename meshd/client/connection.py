"""Requests to the daemon of a home, over its control socket, or to one that shares its API.

The standard library's HTTP, for it loads in 20 ms: httpx, which loads trio too, takes 150 ms, as
long as all else a command does.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from base64 import b64decode
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlencode

import msgspec

from meshd.adapters.disk_space import blob_too_large
from meshd.api.socket_path import find_socket, fits_a_socket
from meshd.config import home_folder
from meshd.escaping import for_header
from protocols.bounds import BLOB_BYTES_MAX
from protocols.cid import Hasher, cid_of
from protocols.errors import InputError, MeshError, NotFound

TURN_S = 0.05
REFUSED_S = 3.0
"""On macOS the socket of a killed daemon and that of a crowded one look the same."""

ANSWER_S = 180.0
"""The longest answer: a plan of a large sky is built first."""

CHUNK_BYTES = 1 << 18

DAEMON_VARIABLE = "MESHD_DAEMON"
"""HOST:PORT of a daemon that shares its API (`meshd up --api`), instead of a home."""

CAPABILITY_VARIABLE = "MESHD_CAPABILITY"
"""The capability for it (`meshd operator admit read`)."""

_KINDS: dict[int, type[MeshError]] = {404: NotFound, 400: InputError, 413: InputError}


class Client:
    """Asks one daemon. Refusals come back as the MeshError they were."""

    def __init__(self, home: Path | None, answer_s: float = ANSWER_S) -> None:
        self._answer_s = answer_s
        self.home = home_folder(home)
        self.remote = os.environ.get(DAEMON_VARIABLE, "") if home is None else ""
        self._place = self.remote or str(self.home)

    def get(self, path: str, query: Mapping[str, str | None] | None = None) -> Any:
        given = {name: value for name, value in (query or {}).items() if value is not None}
        return self._json("GET", f"{path}?{urlencode(given)}" if given else path, None)

    def post(self, path: str, **body: Any) -> Any:
        return self._json("POST", path, msgspec.json.encode(body))

    def post_bytes(self, path: str, query: dict[str, str], body: bytes) -> Any:
        return self._json("POST", f"{path}?{urlencode(query)}", body)

    def put_blob(self, data: bytes | Iterable[bytes]) -> str:
        """Give the daemon a blob, whole or as it is read; its cid."""
        return str(self._json("PUT", "/v1/blobs", data)["cid"])

    def put_file(self, file: BinaryIO) -> dict[str, Any]:
        """The same for the rest of an open file; its cid and bytes. One too large is not sent."""
        if file.seekable():
            begin = file.tell()
            end = file.seek(0, os.SEEK_END)
            file.seek(begin)
            most = min(BLOB_BYTES_MAX, self.get("/v1/status")["blob_bytes_max"])
            if end - begin > most:
                raise blob_too_large(most)
        return dict(self._json("PUT", "/v1/blobs", iter(lambda: file.read(CHUNK_BYTES), b"")))

    def blob(self, cid: str) -> bytes:
        return b"".join(self.blob_chunks(cid))

    def outputs(self, job: str, *, partial: bool = False) -> list[dict[str, Any]]:
        """A row for each result of a job."""
        path = job_path(job, "/result")
        query = {"partial": "yes" if partial else None}
        try:
            return list(self.get(path, query | {"data": "yes"}))
        except InputError:  # a daemon of release 0.1.0
            return list(self.get(path, query))

    def output(self, row: dict[str, Any]) -> bytes:
        return b"".join(self.output_chunks(row))

    def output_chunks(self, row: dict[str, Any]) -> Iterable[bytes]:
        """The bytes of such a row; a small one has them."""
        data = b64decode(row.get("data", ""))
        return [data] if cid_of(data) == row["cid"] else self.blob_chunks(row["cid"])

    def blob_chunks(self, cid: str) -> Generator[bytes]:
        """A blob as it comes; at its end, MeshError "hash-mismatch" if it was another."""
        hasher = Hasher()
        with self._ask("GET", f"/v1/blobs/{quote(cid, safe='')}", None, self._answer_s) as response:
            while chunk := response.read(CHUNK_BYTES):
                hasher.update(chunk)
                yield chunk
            if response.length:
                raise ConnectionError(f"{response.length:,} bytes of {cid} are missing")
        if hasher.cid() != cid:
            message = f"the blob {cid} came damaged or cut short; check the disk of {self._place}"
            raise MeshError("hash-mismatch", message)

    def lines(self, path: str) -> Iterator[Any]:
        """The objects of an NDJSON stream, as they come."""
        with self._ask("GET", path, None, None) as response:
            while line := response.readline():
                yield msgspec.json.decode(line)

    def lines_of(self, path: str, **body: Any) -> Generator[Any]:
        """The objects of an NDJSON stream that is asked for with a body."""
        with self._ask("POST", path, msgspec.json.encode(body), None) as response:
            while line := response.readline():
                yield msgspec.json.decode(line)

    def server_events(self, path: str, **body: Any) -> Iterator[bytes]:
        """The data of server-sent events, as they come."""
        with self._ask("POST", path, msgspec.json.encode(body), None) as response:
            while line := response.readline():
                if line.startswith(b"data: "):
                    yield line.removeprefix(b"data: ")

    @contextmanager
    def duplex(self, path: str) -> Iterator[DuplexRequest]:
        """A POST whose answer is read while its body is written.

        It is asked without a body first, since a refusal waits for the end of the body.
        """
        self.request("POST", path, b"")
        connection, headers = self._connection(None)
        with closing(connection):
            try:
                connection.request("POST", path, None, headers | {"Transfer-Encoding": "chunked"})
                request = DuplexRequest(connection.sock, connection.getresponse())
            except (HTTPException, OSError):
                raise MeshError("daemon-gone", f"the daemon at {self._place} broke off") from None
            try:
                yield request
            finally:
                with suppress(OSError):  # wakes the threads that wait on it
                    connection.sock.shutdown(socket.SHUT_RDWR)

    def _json(self, method: str, path: str, body: bytes | Iterable[bytes] | None) -> Any:
        return msgspec.json.decode(self.request(method, path, body))

    def request(self, method: str, path: str, body: bytes | Iterable[bytes] | None) -> bytes:
        with self._ask(method, path, body, self._answer_s) as response:
            return response.read()

    @contextmanager
    def _ask(
        self, method: str, path: str, body: bytes | Iterable[bytes] | None, answer_s: float | None
    ) -> Iterator[HTTPResponse]:
        """One request; its answer is to be read within the context."""
        connection, headers = self._connection(answer_s)
        try:
            connection.connect()
        except (FileNotFoundError, ConnectionRefusedError):
            raise self._no_daemon() from None
        except OSError as error:
            message = f"cannot reach the daemon at {self._place}: {error.strerror or error}"
            raise MeshError("daemon-unreachable", message) from None
        try:
            with suppress(BrokenPipeError):  # it has refused without reading all, or is gone
                connection.request(method, path, body, headers)
            response = connection.getresponse()
            if response.status >= 400:
                raise _refusal(response)
            yield response
        except TimeoutError:
            message = f"the daemon at {self._place} did not answer within {self._answer_s:g} s"
            raise MeshError("time-out", message) from None
        except (HTTPException, ConnectionError) as error:
            message = f"the daemon at {self._place} broke off: {error or type(error).__name__}"
            raise MeshError("daemon-gone", message) from None
        finally:
            connection.close()

    def _connection(self, answer_s: float | None) -> tuple[HTTPConnection, dict[str, str]]:
        """Not connected yet; and the headers of each request."""
        if not self.remote:
            path = find_socket(self.home)
            if not fits_a_socket(path):  # a daemon would have left the name of a shorter one
                raise self._no_daemon()
            return _Connection(path, answer_s), {}
        host, _, port = self.remote.rpartition(":")
        if not host or not port.isdecimal():
            raise InputError("bad-config", f"{DAEMON_VARIABLE}={self.remote} is no HOST:PORT")
        capability = for_header(os.environ.get(CAPABILITY_VARIABLE, ""), CAPABILITY_VARIABLE)
        shown = {"Authorization": f"Bearer {capability}"}
        return HTTPConnection(host.strip("[]"), int(port), timeout=answer_s), shown

    def _no_daemon(self) -> MeshError:
        if self.remote:
            return MeshError("no-daemon", f"no daemon shares its API at {self.remote}")
        start = "meshd up --detach"
        if self.home != home_folder():
            start = f"meshd up --detach --home {self.home}"
        return MeshError(
            "no-daemon", f"no daemon is running at {self.home}; start one with: {start}"
        )


class DuplexRequest:
    """One thread may write while another reads."""

    def __init__(self, channel: socket.socket, response: HTTPResponse) -> None:
        self._channel = channel
        self._response = response

    def write(self, data: bytes) -> bool:
        """Nothing ends the body. False if the daemon no longer reads: `read` says why."""
        try:
            self._channel.sendall(b"%x\r\n%s\r\n" % (len(data), data))
        except OSError:
            return False
        return True

    def read(self) -> bytes:
        """Nothing at the end. Raises MeshError "daemon-gone", or a refusal."""
        try:
            if self._response.status >= 400:
                raise _refusal(self._response)
            return self._response.read1(CHUNK_BYTES)
        except (HTTPException, OSError, ValueError, AttributeError):  # the last two: closed here
            raise MeshError("daemon-gone", "the daemon broke off its answers") from None


class _Connection(HTTPConnection):
    """HTTP over a Unix socket."""

    def __init__(self, path: Path, answer_s: float | None) -> None:
        super().__init__("meshd", blocksize=CHUNK_BYTES)
        self._path = path
        self._answer_s = answer_s

    def connect(self) -> None:
        """Wait for a turn while the socket's queue is full, which macOS reports as a refusal."""
        began = time.monotonic()
        while True:
            self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self.sock.settimeout(self._answer_s)
            try:
                return self.sock.connect(str(self._path))
            except OSError as error:
                self.sock.close()
                if time.monotonic() - began >= self._patience_s(error):
                    raise
            time.sleep(TURN_S)

    def _patience_s(self, error: OSError) -> float:
        if isinstance(error, BlockingIOError):
            return self._answer_s or ANSWER_S
        may_be_full = sys.platform == "darwin" and isinstance(error, ConnectionRefusedError)
        return REFUSED_S if may_be_full else 0.0


def job_path(job: str, more: str = "") -> str:
    return f"/v1/jobs/{quote(job, safe='') or '-'}{more}"


def served_path(model: str) -> str:
    """Without its owner at the hub."""
    return f"/v1/served/{quote(model.rpartition('/')[2], safe='') or '-'}"


def _refusal(response: HTTPResponse) -> MeshError:
    try:
        error = msgspec.json.decode(response.read())["error"]
        code = str(error["code"])
        message = str(error["message"])
    except (msgspec.DecodeError, KeyError, TypeError):
        code = "bad-answer"
        message = f"the daemon answered {response.status} without a reason"
    return _KINDS.get(response.status, MeshError)(code, message)
