"""The names under which users may publish, and the room that a second name takes."""

import pytest

from meshd.apps.files.publisher import publish
from protocols.errors import MeshError
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.conftest import until

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long


async def upload(shared: SharedDaemon, name: str, data: bytes = b"x") -> str:
    """Publish a file as the daemon's owner, and return the error code or "ok"."""

    async def chunks():
        yield data

    try:
        await publish(shared.daemon.context, name, chunks())
    except MeshError as error:
        return error.code
    return "ok"


@pytest.mark.parametrize("chosen_id", ["cut", None])
async def test_nobody_publishes_inside_the_folder_of_another_job(fast_group, chosen_id) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice = shared.token("work")
    bob = shared.token("work")
    body = {"id": chosen_id, "spec": ECHO | {"publish": "p/q"}}
    job = (await shared.ask(alice, "POST", "/jobs", body)).json()["job"]
    await until(lambda: shared.daemon.api.jobs.get(job).status == "completed")
    (output,) = shared.daemon.node.files.view()
    folder = output.name.rpartition("/")[0]
    for prefix in (folder, f"{folder}/more", f"p/q/{job}@x", "p/unheard-of@0123abcd"):
        assert await shared.outcome(bob, "jobs", "next", publish=prefix) == "bad-job"
        assert await upload(shared, f"{prefix}/file") == "bad-file-name"
    assert await upload(shared, output.name, b"kept\n") == "ok"
    for number, prefix in enumerate(("p/q", "p/q/cut", "p/0123456789abcdef", "p/bob@example.org")):
        assert await shared.outcome(bob, "jobs", f"j{number}", publish=prefix) == "ok"
    assert code_of(await shared.ask(alice, "POST", f"/jobs/{job}/remove", {})) == "ok"
    assert await shared.outcome(bob, "jobs", "next", publish=folder) == "bad-job"


async def test_a_full_node_accepts_an_upload_of_content_that_it_publishes(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start(blobs_max_mb=1)
    for name, byte, code in (("x", b"1", "ok"), ("y", b"1", "ok"), ("z", b"2", "files-full")):
        assert await upload(shared, name, byte * 600_000) == code
