"""A full-duplex request that is refused gets its error, although its body has not ended."""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.client.connection import DAEMON_VARIABLE, Client
from meshd.daemon.api import routes
from meshd.daemon.api.http import Duplex
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.server import serve_control_socket, serve_tcp
from protocols.errors import NotFound
from tests import patience

pytestmark = pytest.mark.long


@pytest.mark.parametrize("is_shared", [False, True], ids=["control socket", "shared API"])
def test_a_model_that_ends_just_after_the_probe_does_not_hang_its_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_shared: bool
) -> None:
    monkeypatch.setattr(routes, "DUPLEX_DISCARD_S", 0.1)
    served = ["digits"]

    async def answer(write: Callable[[bytes], Awaitable[None]]) -> None:
        await write(b"")

    def frames(body: AsyncIterator[bytes]) -> Duplex:
        if not served:
            raise NotFound("unknown-model", "the model has ended")
        served.clear()
        return Duplex(answer)

    def use(client: Client) -> None:
        with pytest.raises(NotFound, match="has ended"), client.duplex("/frames") as request:
            request.write(b"a frame")
            request.read()

    async def main() -> None:
        app = control_app([Operation("POST", "/frames", "", frames)])
        async with trio.open_nursery() as nursery:
            if is_shared:
                port = await nursery.start(serve_tcp, app, "127.0.0.1:0", "--api")
                monkeypatch.setenv(DAEMON_VARIABLE, f"127.0.0.1:{port}")
            else:
                await nursery.start(serve_control_socket, app, tmp_path, lambda _: False)
            client = Client(None if is_shared else tmp_path)
            with patience.fail_after(10.0):
                await trio.to_thread.run_sync(partial(use, client), abandon_on_cancel=True)
            nursery.cancel_scope.cancel()

    trio.run(main)
