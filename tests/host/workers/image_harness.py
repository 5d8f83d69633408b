"""A test harness that runs commands in container images, in real workers."""

from pathlib import Path

from meshd.core import ShardCheckpointed, ShardFinished
from meshd.host.workers.environments import EnvironmentCache
from meshd.host.workers.interpreters import own_interpreter
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.pythons import NodePythons
from protocols.jobspec import PlatformImage, RunOptions
from tests.host.images.image_builder import Image, busybox_layer, file, layer
from tests.host.workers.worker_harness import WorkerHarness


class ImageHarness(WorkerHarness):
    """A harness that runs commands in images, and records their checkpoints."""

    def __init__(self, pool: WorkerPool, folder: Path, bytes_max: int = 1 << 30) -> None:
        self.cache = EnvironmentCache(folder / "environments", bytes_max)
        self.checkpoints: list[ShardCheckpointed] = []
        pythons = NodePythons(own_interpreter(), self.cache)
        super().__init__(pool, folder / "blobs", allow_commands=True, pythons=pythons)

    def _post(self, event) -> None:
        if isinstance(event, ShardCheckpointed):
            self.checkpoints.append(event)
        else:
            super()._post(event)

    def start(
        self,
        image: Image,
        *command: str,
        env: dict | None = None,
        options: dict | None = None,
        **fields,
    ) -> str:
        layers = tuple(self.blobs.put(each.data) for each in image.layers)
        stored = PlatformImage(self.blobs.put(image.config_json), layers)
        given = RunOptions(image={"linux/amd64": stored}, env=env or {}, **options or {})
        return self.order(kind="command", command=command, given_options=given, **fields)

    async def finish(self, image: Image, *command: str, **fields) -> ShardFinished:
        return await self.answer(self.start(image, *command, **fields))

    async def output(self, image: Image, *command: str, **fields) -> str:
        finished = await self.finish(image, *command, **fields)
        assert finished.code == "ok", finished
        return self.blobs.get(finished.output).decode()


def busybox(*entries, **config: object) -> Image:
    return Image([busybox_layer(), layer(*entries)], config)


def two_files() -> Image:
    return busybox(file("first", "1"), file("second", "2"))
