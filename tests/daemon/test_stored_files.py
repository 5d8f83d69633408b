"""A file that a user has stored stays until it is released, unlike an upload for a job."""

from functools import partial

import pytest
from trio.to_thread import run_sync

from meshd.client.connection import Client
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.network.blobs import pins
from protocols.errors import MeshError
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import SharedDaemon
from tests.daemon.conftest import DaemonGroup, until

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long


async def test_an_upload_is_kept_over_a_restart_until_a_job_takes_it(group: DaemonGroup) -> None:
    a = await group.up("a")
    put = Client(a.home).put_blob
    stored = await run_sync(put, b"the only copy")
    taken = await run_sync(put, b"an input")
    temporary = await run_sync(partial(put, b"another input", temporary=True))
    await group.kill("a")
    a = await group.up("a")
    is_kept = a.node.blobs.pins.is_kept
    assert [is_kept(cid) for cid in (stored, taken, temporary)] == [True, True, False]
    spec = {"name": "j", "kind": "onnx", "model": taken, "shards": [{"input": temporary}]}
    await a.api.jobs.submit(SubmitJobRequest(spec, "j"))
    await until(lambda: not is_kept(taken))
    assert is_kept(stored)


async def test_a_file_that_cannot_be_kept_is_refused(group: DaemonGroup, monkeypatch) -> None:
    monkeypatch.setattr(pins, "KEPT_MAX", 0)
    a = await group.up("a")
    with pytest.raises(MeshError, match="limit of kept blobs"):
        await run_sync(Client(a.home).put_blob, b"the only copy")


async def test_only_a_user_who_can_release_an_upload_has_it_kept(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    kept = []
    for right in ("manage", "work"):
        answer = await shared.ask(shared.token(right), "PUT", "blobs", {"by": right})
        kept.append(shared.daemon.node.blobs.pins.is_kept(answer.json()["cid"]))
    assert kept == [True, False]
