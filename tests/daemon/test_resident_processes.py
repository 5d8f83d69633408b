"""A daemon starts, limits and ends the real processes of resident programs."""

import os
import signal
from contextlib import asynccontextmanager

import pytest
import trio

from meshd.base.python_version import python_platform, python_version
from meshd.core import (
    DeleteResidentFolder,
    EndResident,
    ResidentEnded,
    ResidentLoadChanged,
    ResidentLogged,
    ResidentStarted,
    RunResident,
    RunShard,
)
from meshd.daemon import residents
from meshd.daemon.operations import OPERATIONS
from meshd.host.adapters.home_folder import resident_folder
from meshd.host.adapters.processes import is_running
from meshd.host.workers import resident_folders, resident_process
from meshd.host.workers.resident_folders import mark_of, sole_use
from protocols.errors import MeshError
from protocols.jobspec import PlatformImage, ResidentSpec, RunOptions
from tests.daemon.conftest import until
from tests.host.dependencies.wheels import make_wheel
from tests.host.images.image_builder import Image, busybox_layer, needs

pytestmark = pytest.mark.long

KEY = "fire-0123456789abcdef"

FUNCTION = """import logging, {library}
{prefix}def main(client):
    try:
        logging.getLogger("fire").debug("hidden")
        logging.getLogger("fire").info("ready on %s", ({wait}client.status())["name"])
        {wait}{library}.sleep(600)
    finally:
        (client.folder / "cleaned").touch()
"""


class Programs:
    """Gives orders to a runner on a real daemon, in place of its node."""

    def __init__(self, daemon, nursery: trio.Nursery) -> None:
        self.blobs = daemon.blobs
        self.folder = resident_folder(daemon.home, KEY)
        self.events: list = []
        host = resident_process.ResidentHost(
            daemon.shared.pool, daemon.blobs, daemon.pythons, self.events.append, "a"
        )
        app = daemon.api.applications.http_app(OPERATIONS)
        self.runner = residents.ResidentRunner(host, daemon.home, daemon.guard, app, nursery)

    def start(self, script: str = "", source: str = "", memory_mb: int = 512, **fields) -> None:
        self.events.clear()
        files = (("fire.py", self.blobs.put(source.encode())),)
        command = ("sh", "-c", script)
        shard = RunShard(
            "r", "command", None, (), command, 0, memory_mb << 20, 0, 0, files=files, **fields
        )
        settings = ResidentSpec("fire:main" if source else "")
        self.runner.perform(RunResident(KEY, "fire", 1, settings, shard))

    def seen(self, kind: type) -> list:
        return [event for event in self.events if isinstance(event, kind)]

    @property
    def log(self) -> str:
        return "".join(event.text for event in self.seen(ResidentLogged))

    async def ready(self) -> None:
        await until(lambda: "ready" in self.log or self.seen(ResidentEnded))
        assert self.seen(ResidentStarted) and not self.seen(ResidentEnded), self.events

    async def ended(self) -> str:
        await until(lambda: self.seen(ResidentEnded))
        return self.events[-1].message

    async def stop(self) -> None:
        self.runner.perform(EndResident("r"))
        assert await self.ended() == ""


@asynccontextmanager
async def programs_in(group, level: str = "basic"):
    group.shared.pool.sandbox.level = level
    if group.shared.pool.sandbox.enforcement.commands == "refused":
        pytest.skip("this machine cannot enforce --sandbox strict")
    daemon = await group.up("a")
    async with trio.open_nursery() as nursery:
        yield Programs(daemon, nursery)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("library", ["time", "asyncio", "trio"])
async def test_a_function_of_each_style_logs_and_cleans_up(group, library) -> None:
    prefix, wait = ("", "") if library == "time" else ("async ", "await ")
    async with programs_in(group) as programs:
        programs.start(source=FUNCTION.format(library=library, prefix=prefix, wait=wait))
        await programs.ready()
        await programs.stop()
        assert programs.log == "INFO:fire:ready on a\n"
        assert (programs.folder / "cleaned").exists()


async def test_a_strictly_confined_script_can_use_meshd_but_not_the_key(group) -> None:
    async with programs_in(group, "strict") as programs:
        programs.start('cd "$MESHD_FOLDER"; meshd id >id && cat ../../identity.key')
        assert "exit code 1: cat: ../../identity.key" in await programs.ended()
        assert "12D3" in (programs.folder / "id").read_text()


async def test_a_function_finds_its_requirements_and_fails_with_its_exception(group) -> None:
    async with programs_in(group) as programs:
        wheel = programs.blobs.put(make_wheel(group.folder, "greeter").read_bytes())
        options = RunOptions(python=python_version(), environments={python_platform(): (wheel,)})
        source = "import greeter\ndef main(client): raise ValueError(greeter.VERSION)"
        programs.start(source=source, given_options=options)
        assert (await programs.ended()).endswith("ValueError: 1.0")


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("raise ValueError('no seq\\nsee the manual')", "ValueError: no seq"),
        (
            "task = asyncio.create_task(asyncio.sleep(1)); task.cancel(); await task",
            "CancelledError",
        ),
    ],
)
async def test_a_failure_names_its_exception_in_one_line(group, statement, reason) -> None:
    async with programs_in(group) as programs:
        programs.start(source=f"import asyncio\nasync def main(client): {statement}")
        assert (await programs.ended()).endswith(reason)
        assert 'fire.py", line 2' in programs.log


@needs("busybox")
@pytest.mark.linux("user namespaces")
async def test_an_image_has_the_folder_until_that_is_deleted(group) -> None:
    async with programs_in(group) as programs:
        image = Image([busybox_layer()])
        layers = (programs.blobs.put(image.layers[0].data),)
        stored = PlatformImage(programs.blobs.put(image.config_json), layers)
        script = "cd $MESHD_FOLDER; pwd >where; chmod 500 ."
        programs.start(script, given_options=RunOptions(image={"linux/amd64": stored}))
        assert await programs.ended() == ""
        assert (programs.folder / "where").read_text() == "/meshd-folder\n"
        programs.runner.perform(DeleteResidentFolder(KEY))
        await until(lambda: not any(programs.folder.parent.iterdir()))


async def test_sigkill_follows_sigterm_only_after_the_grace_period(group, monkeypatch) -> None:
    monkeypatch.setattr(resident_process, "STOP_GRACE_S", 2.0)
    async with programs_in(group) as programs:
        programs.start("trap 'sleep 0.1; echo saved' TERM; echo $$ ready; sleep 600 & wait; wait")
        await programs.ready()
        await programs.stop()
        pid, *words = programs.log.split()
        assert words == ["ready", "saved"]
        assert not is_running(int(pid))


async def test_a_run_that_is_stopped_at_once_never_starts(group) -> None:
    async with programs_in(group) as programs:
        programs.start("sleep 600")
        await programs.stop()
        assert programs.events == [ResidentEnded("r")]


async def test_a_full_folder_ends_a_program_which_may_then_clean_up(group) -> None:
    async with programs_in(group) as programs:
        fill = 'head -c 1500000 /dev/urandom >"$MESHD_FOLDER/big"; sleep 600'
        programs.start(fill, scratch_bytes_max=1 << 20)
        assert "its limit is 1 MB" in await programs.ended()
        assert programs.events[-1].code == "scratch-limit"
        clean = 'yes | head -c 1500000; rm "$MESHD_FOLDER/big"; echo done'
        programs.start(clean, scratch_bytes_max=1 << 20)
        assert await programs.ended() == ""
        assert programs.log.endswith("y\ndone\n")
        assert max(len(event.text) for event in programs.seen(ResidentLogged)) <= 4_000


async def test_a_program_is_held_to_its_memory(group) -> None:
    async with programs_in(group) as programs:
        programs.start(source="import time\ndef main(client): time.sleep(600)", memory_mb=4)
        assert "memory_mb = 4" in await programs.ended()


async def test_a_busy_program_reports_its_load_until_it_ends(group, monkeypatch) -> None:
    monkeypatch.setattr(residents, "LOAD_S", 0.1)
    async with programs_in(group) as programs:
        programs.start("head -c 1000000000 /dev/urandom >/dev/null; sleep 600")
        await until(lambda: programs.seen(ResidentLoadChanged))
        await programs.stop()
        first, *_, last = programs.seen(ResidentLoadChanged)
        assert first.slots > last.slots == 0


async def test_a_killed_worker_leaves_no_process_behind(group) -> None:
    async with programs_in(group) as programs:
        programs.start("sleep 600 & echo $! ready; wait")
        await programs.ready()
        (worker,) = group.shared.pool.resident_workers
        os.kill(worker.pid, signal.SIGKILL)
        assert "[crashed]" in await programs.ended()
        await until(lambda: not is_running(int(programs.log.split()[0])))


async def test_no_run_starts_beside_a_process_of_an_earlier_one(tmp_path, monkeypatch) -> None:
    folder = tmp_path / KEY
    folder.mkdir()
    env = {"MESHD_RESIDENT": mark_of(folder)}
    orphan = await trio.lowlevel.open_process(["/bin/sleep", "20"], env=env)
    async with sole_use(folder):
        assert await orphan.wait() == -signal.SIGKILL
        monkeypatch.setattr(resident_folders, "LOCK_WAIT_S", 0.0)
        with pytest.raises(MeshError, match="a process of an earlier run"):
            async with sole_use(folder):
                pass
