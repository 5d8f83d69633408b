"""Keep one replica of a user's HTTP server healthy, pass it requests, and drain it at the end."""

import math
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio
from msgspec.structs import replace

from meshd.apps.serving.gpu_claims import GpuClaims
from meshd.apps.serving.hosted_replica import HostedReplica
from meshd.apps.serving.logic.server_health import ServerLoad
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_workers import fetched_blobs
from meshd.apps.serving.servers.interface import ENDED, LINK_ERRORS, ServerProcess
from meshd.apps.serving.servers.process import open_server
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.context import DaemonContext
from meshd.daemon.sandbox import origin_refusal
from meshd.daemon.tasks import task_group
from meshd.host.adapters.timeouts import real_now
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.residents.copy_rows import Version
from meshd.scheduler.residents.secrets import mask_output, mask_piece, secrets_of
from protocols.errors import MeshError
from protocols.resident import LOG_CHARS_MAX
from protocols.serve import NOT_LOADED, Load, ReplicaState
from protocols.types import SECOND, Duration, NodeId

STARTING_CHECK_S = 0.2
"""Interval between the health checks of a server that is starting."""

CHECK_S = 2.0
"""Interval between the health checks of a server that is ready."""

CHECK_TIMEOUT_S = 10.0
"""Time after which a health check without an answer has failed."""

ALIVE_S = 1.0
"""Time for which a server that is too busy to answer must keep a connection, to count as alive."""

DRAIN_S = 600.0
"""Time for which an unloaded replica finishes its requests. OpenAI's clients wait as long."""

_STATUS = re.compile(rb"HTTP/1\.\d (\d{3})")
"""Pattern of the start of a response, with its status."""

_HAS_LENGTH = re.compile(rb"\r\n(content-length|transfer-encoding):", re.IGNORECASE)
"""Pattern of a header by which a client can tell whether an answer is complete."""


class ServerReplica(HostedReplica):
    """A user's server on this node. It gets requests only while it is healthy and has its lease."""

    def __init__(
        self,
        context: DaemonContext,
        messenger: ModelMessenger,
        claims: GpuClaims,
        controller: NodeId,
        load: Load,
    ) -> None:
        super().__init__(context, messenger, claims, controller, load)
        assert load.server is not None
        self._server = load.server
        self._load = ServerLoad(load.server.settings.concurrency, real_now())
        self._process: ServerProcess | None = None
        """The server, from its first passed health check until it is told to stop."""
        self._in_service = trio.CancelScope()
        """Cancel scope whose end stops a server that has been ready."""
        self._secrets = secrets_of(load.server.job).values()
        self._log = ""
        self._unfinished = ""
        """The end of the output, which is held back because it may be the start of a secret."""
        self._unreported = 0
        self._log_reader = controller
        self._cores = 0.0
        self._measured_at = real_now()
        self._computed_ns = 0

    @property
    def computed_ns(self) -> Duration:
        """The server's CPU time. That since the last measurement is extrapolated."""
        return self._computed_ns + round(self._cores * (real_now() - self._measured_at))

    async def run(self) -> None:
        async with task_group() as tasks:
            tasks.start_soon(self._serve, tasks.cancel_scope)
            with self.lease:
                await trio.sleep(math.inf)
            if self._process is None:
                tasks.cancel_scope.cancel()
            self._in_service.deadline = trio.current_time() + DRAIN_S
            self._stop_if_drained()

    def abandon(self) -> None:
        super().abandon()
        self._in_service.cancel()

    def report(self) -> None:
        now = real_now()
        state = self._status(self._load.busy_ns(now), now)
        state = replace(state, longest_ns=self._load.take_longest_ns(now), log=self._take_log())
        self._messenger.send(self.controller, state)

    def failure_report(self, error: MeshError) -> ReplicaState:
        """Describe a failure. Only a server that has never been healthy is itself to blame."""
        code = error.code
        if code == ENDED:
            code = "bad-model" if self.state == "loading" else "crashed"
        self._on_log(f"[{error.message}]\n")
        report = super().failure_report(MeshError(code, mask_output(error.message, self._secrets)))
        return replace(report, log=self._take_log())

    def _on_log(self, text: str) -> None:
        ready, self._unfinished = mask_piece(self._unfinished, text, self._secrets)
        self._log = (self._log + ready)[-LOG_CHARS_MAX:]
        self._unreported += len(ready)

    def _take_log(self) -> str | None:
        """Return the output that the present controller has not been sent yet, if there is any."""
        count = self._unreported if self.controller == self._log_reader else LOG_CHARS_MAX
        self._unreported = 0
        self._log_reader = self.controller
        return self._log[-count:] if count else None

    # --- the process ------------------------------------------------------------------------------

    async def _serve(self, life: trio.CancelScope) -> None:
        async with self._started() as process:
            await self._wait_until_healthy(process)
            self._process = process
            self.state = "ready"
            self.report()
            try:
                with self._in_service:
                    await self._watch(process)
            finally:
                self._process = None
                self._set_cores(0.0)
        life.cancel()

    @asynccontextmanager
    async def _started(self) -> AsyncIterator[ServerProcess]:
        """Fetch the server's files, claim its GPUs, and run its process during the block."""
        context = self._context
        if refusal := origin_refusal(context.home, context.sandbox, [self.controller]):
            raise MeshError("command-not-allowed", refusal)
        features = advertised_by(context.node.cluster, context.me)
        version = Version.for_node(0, self._server.job, features)
        opening = context.laboratory.open_server or partial(open_server, context)
        async with (
            fetched_blobs(context, version.cids, self.controller, self.model),
            self._claim_gpus() as grant,
        ):
            shard = version.shard(f"server-{self._spec.id}", grant)
            async with opening(self._server, shard, self._on_log) as process:
                yield process

    async def _wait_until_healthy(self, process: ServerProcess) -> None:
        settings = self._server.settings
        status = None
        with trio.move_on_after(settings.start_timeout_s):
            while not _is_healthy(status := await self._check(process, CHECK_TIMEOUT_S)):
                self._wait = f"{self._context.node.config.name}: {self._explain(status)}"
                await self._measure(process)
                await trio.sleep(STARTING_CHECK_S)
        if not _is_healthy(status):
            message = f"the server was not healthy within {settings.start_timeout_s:g} s"
            raise MeshError(ENDED, f"{message}: {self._explain(status)}")
        self._wait = ""

    async def _watch(self, process: ServerProcess) -> None:
        """Check the server's health and measure its CPU time, until it fails."""
        while True:
            await trio.sleep(CHECK_S)
            began = real_now()
            status = await self._check(process, CHECK_TIMEOUT_S)
            await self._measure(process)
            is_occupied = status is None and self._load.is_occupied(began, self._cores, real_now())
            if self._load.has_failed(has_passed=is_occupied or _is_healthy(status)):
                raise MeshError(ENDED, f"the server has become unhealthy: {self._explain(status)}")

    async def _check(self, process: ServerProcess, timeout_s: float) -> int | None:
        """Return the status of a health check, 0 if it is refused, or None if it times out."""
        path = self._server.settings.health
        request = f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        answer = b""
        with trio.move_on_after(timeout_s) as wait, suppress(*LINK_ERRORS):
            async with await process.connect() as link:
                await link.send_all(request.encode())
                async for data in link:  # An unread answer would leave errors in the server's log.
                    answer = (answer + data)[:64]
        if status := _STATUS.match(answer):
            self._load.on_answer(real_now())
            return int(status[1])
        return None if wait.cancelled_caught else 0

    def _explain(self, status: int | None) -> str:
        settings = self._server.settings
        if status == 0:
            return f"nothing answers HTTP at 127.0.0.1:{settings.http_port or '$PORT'}"
        outcome = f"gets the status {status}" if status else "gets no answer"
        return f"GET {settings.health} {outcome}"

    async def _measure(self, process: ServerProcess) -> None:
        if (elapsed_ns := real_now() - self._measured_at) >= CHECK_S * SECOND:
            self._set_cores(await process.take_cpu_seconds() * SECOND / elapsed_ns)

    def _set_cores(self, cores: float) -> None:
        self._computed_ns = self.computed_ns
        self._measured_at = real_now()
        self._cores = cores

    def _stop_if_drained(self) -> None:
        if self.lease.cancel_called and not self._load.opened_at:
            self._in_service.cancel()

    # --- requests ---------------------------------------------------------------------------------

    async def carry(self, stream: MeshStream) -> None:
        """Pass one request to the server and its answer back, as `protocols.servers` describes.

        Raises:
            MeshError: The error with which the stream is to be reset.
        """
        process = self._process
        if process is None or self.lease.cancel_called:
            raise MeshError(NOT_LOADED, "the server takes no requests here")
        opened_at = real_now()
        if message := self._over_quota(stream.node, opened_at):
            raise MeshError("over-quota", message)
        self._load.on_opened(opened_at)
        try:
            await self._exchange(process, stream)
        finally:
            self._load.on_closed(opened_at, real_now())
            self._stop_if_drained()

    async def _exchange(self, process: ServerProcess, stream: MeshStream) -> None:
        try:
            link = await process.connect()
        except LINK_ERRORS as error:
            raise MeshError(NOT_LOADED, f"the server cannot be reached: {error}") from None
        async with link, task_group() as tasks:
            tasks.start_soon(_pass_request, stream, link, tasks.cancel_scope)
            await self._pass_answer(process, link, stream)
            tasks.cancel_scope.cancel()
        stream.send_eof()

    async def _pass_answer(
        self, process: ServerProcess, link: trio.abc.Stream, stream: MeshStream
    ) -> None:
        """Pass an answer on. One that ends with its connection counts only if the server lives."""
        head = b""
        try:
            async for data in link:
                head = head or bytes(data).partition(b"\r\n\r\n")[0]
                self._load.on_answer(real_now())
                await stream.send_all(bytes(data))
        except LINK_ERRORS:
            raise MeshError(ENDED, "the server has broken the connection") from None
        if _HAS_LENGTH.search(head):
            return
        if await self._check(process, ALIVE_S) == 0 or self._process is None:
            raise MeshError(ENDED, "the server has ended")


async def _pass_request(stream: MeshStream, link: trio.abc.Stream, scope: trio.CancelScope) -> None:
    """Pass a request to a server, and cancel `scope` once the client has all that it wants."""
    while data := await stream.receive_some():
        with suppress(*LINK_ERRORS):  # A server may answer without reading the whole request.
            await link.send_all(data)
    scope.cancel()


def _is_healthy(status: int | None) -> bool:
    return status is not None and 200 <= status < 300
