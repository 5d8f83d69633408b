"""The dashboard streams downloads and uploads, and never passes off a part as the whole."""

import os
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import psutil
import pytest
import trio
from starlette.applications import Starlette
from starlette.responses import Response, StreamingResponse

from meshd.client.connection import Client
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.server import serve_tcp
from meshd.dashboard.proxy import proxy_app
from protocols.errors import NotFound
from tests.cli.conftest import meshd
from tests.dashboard.browser import daemon
from tests.dashboard.page_client import client_of
from tests.patience import until

pytestmark = pytest.mark.long


@contextmanager
def proxied(app: Starlette, monkeypatch: pytest.MonkeyPatch) -> Iterator[httpx.Client]:
    """Serve `app` as a remote daemon, and yield a client of the dashboard's proxy for it."""
    ports: list[int] = []
    stop: list[Callable[[], None]] = []

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            token = trio.lowlevel.current_trio_token()
            stop.append(lambda: token.run_sync_soon(nursery.cancel_scope.cancel))
            port = await nursery.start(serve_tcp, app, "127.0.0.1:0", "--api")
            monkeypatch.setenv("MESHD_DAEMON", f"127.0.0.1:{port}")
            ports.append(await nursery.start(serve_tcp, proxy_app(Client(None)), "127.0.0.1:0", ""))

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        until(lambda: ports, 20)
        with client_of(f"http://127.0.0.1:{ports[0]}/#token=none") as page:
            yield page
    finally:
        stop[0]()
        thread.join()


def test_the_proxy_relays_each_body_before_it_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    received = bytearray()
    was_read = threading.Event()

    async def put(body: AsyncIterator[bytes]) -> dict[str, int]:
        async for chunk in body:
            received.extend(chunk)
        return {"bytes": len(received)}

    def get(name: str) -> Response:
        async def chunks() -> AsyncIterator[bytes]:
            yield b"first"
            await trio.to_thread.run_sync(was_read.wait, abandon_on_cancel=True)

        if name == "missing":
            raise NotFound("blob-missing", "no such blob")
        return StreamingResponse(chunks(), headers={"content-length": "100"})

    def upload() -> Iterator[bytes]:
        yield b"first"
        until(lambda: received == b"first", 20)
        yield b"second"

    app = control_app([Operation("PUT", "/v1/b", "", put), Operation("GET", "/v1/{name}", "", get)])
    with proxied(app, monkeypatch) as page:
        assert page.put("/v1/b", content=upload()).json() == {"bytes": 11}
        assert page.get("/v1/missing").json()["error"]["code"] == "blob-missing"
        with page.stream("GET", "/v1/truncated") as response:
            chunks = response.iter_raw()
            assert next(chunks) == b"first"
            was_read.set()
            with pytest.raises(httpx.RemoteProtocolError):
                next(chunks)


@pytest.mark.extended
def test_a_result_is_read_only_as_fast_as_the_browser_takes_it(tmp_path: Path) -> None:
    job = tmp_path / "job.toml"
    job.write_text('command = ["head", "-c", "15000000", "/dev/zero"]\nshards = 3')
    home = tmp_path / "home"
    with daemon(home, "--allow-command") as address, client_of(address) as page:
        assert meshd("job", "submit", str(job), "--id", "big", home=home).code == 0
        process = psutil.Process(page.get("/v1/id").json()["pid"])
        workers = set(process.children())
        assert page.get("/results/big").content == bytes(45_000_000)
        assert "other" in page.get("/results/other").json()["error"]["message"]
        with page.stream("GET", "/results/big") as response:
            (reader,) = set(process.children()) - workers
        until(lambda: not psutil.pid_exists(reader.pid), 20)
        with page.stream("GET", "/results/big") as response:
            (reader,) = set(process.children()) - workers
            os.kill(reader.pid, 9)
            with pytest.raises(httpx.RemoteProtocolError):
                response.read()
