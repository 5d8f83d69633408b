"""A blob that was fetched for a client, such as a service's state, stays while it is being read."""

import pytest
import trio

from meshd.core import BlobsHeld, OwnerKind
from meshd.daemon.api.http import response_of
from meshd.host.config import Config
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long


async def test_a_download_holds_a_leased_blob_until_its_client_leaves(group: DaemonGroup) -> None:
    async def content():
        yield b"state"

    daemon = await group.up("a", Config(name="a"))
    cid = (await daemon.api.blobs.put(content())).cid
    has_begun = trio.Event()

    def is_held() -> bool:
        return OwnerKind.DOWNLOAD in daemon.node.blobs.holds.owners.get(cid, ())

    async def send(message: dict) -> None:
        if message.get("body"):
            has_begun.set()
            await trio.sleep_forever()

    async def receive() -> dict:
        await has_begun.wait()
        await daemon.context.driver.submit(BlobsHeld(OwnerKind.DOWNLOAD, ("lease",), ()))
        assert is_held()
        return {"type": "http.disconnect"}

    await daemon.context.driver.submit(BlobsHeld(OwnerKind.DOWNLOAD, ("lease",), (cid,)))
    response = response_of(await daemon.api.blobs.get(cid, chunk_bytes=1), 200, None)
    await response({"type": "http"}, receive, send)
    await until(lambda: not is_held())
