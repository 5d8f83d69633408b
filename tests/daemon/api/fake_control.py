"""A control socket that is served by fake API handlers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import msgspec
import trio
import trio.testing
from starlette.applications import Starlette

from meshd.daemon.api.http import Download
from meshd.daemon.api.routes import Handler, control_app
from meshd.daemon.api.server import serve_control_socket
from meshd.daemon.operations import OPERATIONS

Json = dict[str, Any]


class FakeBackend:
    """Fake API handlers that echo their arguments, or raise `failure` if it is set."""

    def __init__(self) -> None:
        self.failure: Exception | None = None
        self.stopped = 0
        self.stored = b""

    def bind(self, handler: Handler) -> Handler:
        special: dict[str, Handler] = {
            "JobsApi.watch": self.rows,
            "BlobsApi.fetch": self.rows,
            "BlobsApi.store": self.put,
            "BlobsApi.get": self.download,
            "Shutdown.begin": self.stop,
        }
        return special.get(handler.__qualname__, self.echo)

    def echo(self, **arguments: Any) -> Json:
        """Return the arguments as one dict, with records flattened and bytes replaced by their
        length.
        """
        if self.failure is not None:
            raise self.failure
        answer: Json = {}
        for name, value in arguments.items():
            if isinstance(value, str | int | bytes):
                answer[name] = len(value) if isinstance(value, bytes) else value
            else:
                answer |= msgspec.to_builtins(value)
        return answer

    def rows(self, **arguments: Any) -> AsyncIterator[Json]:
        answer = self.echo(**arguments)

        async def rows() -> AsyncIterator[Json]:
            for number in range(3):
                await trio.lowlevel.checkpoint()
                yield {**answer, "number": number}

        return rows()

    async def put(self, chunks: AsyncIterator[bytes], request: object) -> Json:
        async for chunk in chunks:
            self.stored += chunk
            if self.failure is not None:
                raise self.failure
        return {"bytes": len(self.stored)}

    def download(self, cid: str) -> Download:
        return Download(len(self.stored), iter([self.stored[:10], self.stored[10:]]))

    async def stop(self) -> None:
        self.stopped += 1


@asynccontextmanager
async def serving(home: Path, backend: FakeBackend | Starlette) -> AsyncIterator[httpx.AsyncClient]:
    if isinstance(backend, FakeBackend):
        backend = control_app(OPERATIONS, backend.bind)
    async with trio.open_nursery() as nursery:
        path = await nursery.start(serve_control_socket, backend, home)
        transport = httpx.AsyncHTTPTransport(uds=str(path))
        async with httpx.AsyncClient(transport=transport, base_url="http://meshd") as client:
            yield client
        nursery.cancel_scope.cancel()
