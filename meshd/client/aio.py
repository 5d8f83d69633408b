"""`Mesh` for trio. Each call waits in a thread, which a cancellation abandons."""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Callable,
    Generator,
    Iterable,
    Iterator,
)
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from meshd.client.mesh import ASK_S, Letter, Mesh
from meshd.jobfiles.schema import Job
from protocols.letter import INBOX

if TYPE_CHECKING:
    import trio

    from meshd.client.inference import Answer

T = TypeVar("T")


class AsyncMesh:
    """The calls of `Mesh`, awaited."""

    def __init__(self, home: Path | None = None) -> None:
        self._mesh = Mesh(home)

    async def status(self) -> dict[str, Any]:
        return await self._run(self._mesh.status)

    async def nodes(self) -> list[dict[str, Any]]:
        return await self._run(self._mesh.nodes)

    async def submit(self, job: Job | Path, **options: Any) -> str:
        """As `Mesh.submit`."""
        return await self._run(partial(self._mesh.submit, job, **options))

    async def job(self, id: str) -> dict[str, Any]:
        return await self._run(partial(self._mesh.job, id))

    async def wait(self, id: str) -> dict[str, Any]:
        return await self._run(partial(self._mesh.wait, id))

    async def result(self, id: str) -> list[bytes]:
        return await self._run(partial(self._mesh.result, id))

    async def run(self, job: Job | Path, **options: Any) -> list[bytes]:
        """As `Mesh.run`."""
        return await self._run(partial(self._mesh.run, job, **options))

    async def partial_result(self, id: str) -> dict[int, bytes | None]:
        return await self._run(partial(self._mesh.partial_result, id))

    async def cancel(self, id: str) -> dict[str, Any]:
        return await self._run(partial(self._mesh.cancel, id))

    async def send(self, node: str, body: bytes, **options: Any) -> str:
        """As `Mesh.send`."""
        return await self._run(partial(self._mesh.send, node, body, **options))

    async def receive(self, port: str = INBOX) -> AsyncIterator[Letter]:
        """As `Mesh.receive`, for ever."""
        while True:
            # An abandoned thread drops this with its last reference, and a letter goes back.
            letters = [self._mesh.receive(port, ASK_S)]
            try:
                while (letter := await self._run(partial(_next, letters))) is not None:
                    yield letter
            finally:
                letters.clear()

    async def infer(
        self,
        model: str,
        frames: Iterable[Any] | AsyncIterable[Any],
        *,
        window: int | None = None,
        latest: bool = False,
        wait_s: float = 60.0,
    ) -> AsyncGenerator[Answer]:
        """As `Mesh.infer`. Frames that are not asynchronous are read in a thread."""
        import trio

        ended = trio.Event()
        if isinstance(frames, AsyncIterable):
            frames = _from_trio(frames, ended, trio.lowlevel.current_trio_token())
        with closing(self._mesh.frame_channel(window, latest)) as channel:
            try:
                await self._run(partial(channel.open, model, frames, wait_s))
                answers = channel.answers()
                while (answer := await self._run(partial(next, answers, None))) is not None:
                    yield answer
            finally:
                ended.set()

    async def _run(self, ask: Callable[[], T]) -> T:
        import trio  # here, as blocking programs must start without it

        own = trio.CapacityLimiter(1)  # 40 readers would take all threads of trio's limiter
        return await trio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=own)  # type: ignore[call-arg]


def _next(letters: list[Generator[Letter]]) -> Letter | None:
    return next(letters[0], None) if letters else None


def _from_trio(
    frames: AsyncIterable[Any], ended: trio.Event, token: trio.lowlevel.TrioToken
) -> Iterator[Any]:
    """For another thread: each frame is awaited in trio, until they or the answers have ended."""
    import trio

    source = aiter(frames)
    got = list[Any]()

    async def take(scope: trio.CancelScope) -> None:
        with suppress(StopAsyncIteration):
            got.append(await anext(source))
        scope.cancel()

    async def unless_ended() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take, nursery.cancel_scope)
            await ended.wait()
            nursery.cancel_scope.cancel()

    while True:
        try:
            trio.from_thread.run(unless_ended, trio_token=token)
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        except (trio.Cancelled, trio.RunFinishedError):
            return
        if not got:
            return
        yield got.pop()
