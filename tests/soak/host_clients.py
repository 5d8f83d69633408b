"""Clients of real daemons, which record their requests as a history for `sim.history` to check.

They use jobs, letters, tunnels and served models, as the simulator's clients do. An operation is
recorded as invoked before its request is sent and as complete after the answer has arrived, so the
order of the history never claims more than happened.
"""

import socket
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from select import select
from threading import Event, Lock, Thread
from typing import Any

import numpy as np
from msgspec.structs import replace

from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.client.job_building import build_job
from meshd.client.upload import submit_job
from meshd.examples import DIGITS
from protocols.errors import MeshError, NotFound
from protocols.types import SECOND
from sim.history.entries import (
    AwaitDelivery,
    CancelJob,
    ConfirmLetter,
    EndModel,
    PostLetter,
    ReadGuardians,
    ReadJob,
    ReadResults,
    ReadStream,
    ReceiveLetter,
    StartJob,
    StartModel,
    UseModel,
    Value,
    WriteStream,
)
from sim.history.log import HistoryLog
from tests.cli.conftest import meshd
from tests.cli.forks import NETWORK
from tests.namespaces.network import Network

STEP_S = 3.0
"""Mean pause between two steps of a host's client. Each step posts one letter."""

JOBS_MAX = 800
"""Maximum number of jobs in a trial. A daemon remembers only the last 1,024 that have ended."""

LIFETIME_S = 86_400
"""Lifetime of letters and deadline of jobs, which is so long that expiry excuses no loss."""

EXPOSED_PORT = 7000
"""Port on each host's loopback address at which streams are received."""

FORWARDED_PORT = 7001
"""Port on each host's loopback address that is forwarded to another host's `EXPOSED_PORT`."""

BLOCK_BYTES = 4_096
"""Size of the blocks of a stream. Each one repeats the stream's name and its own position."""

REFUSALS = (
    *("no-daemon", "unknown-node", "unknown-job", "unknown-model", "no-candidates"),
    *("not-leading", "not-running", "not-retryable", "result-elsewhere"),
)
"""The error codes which say that a request had no effect. After any other, that is unknown."""


class Clients:
    """The clients of all hosts, and the history that they share. Host n is called `hn`."""

    def __init__(self, network: Network, folder: Path, seed: int, seconds: float) -> None:
        self.log = HistoryLog(time.monotonic_ns)
        self.members: list[int] = []
        """The hosts that have joined and are not lost for good. Their daemons may be down."""
        self.lost_disks: set[int] = set()
        self.names: dict[str, str] = {}
        """The hosts' names by node id. A daemon shows the id of a node that it has not heard of."""
        self.in_step = [Lock() for _ in range(network.count)]
        """Held during each step of a host's client. A daemon starts only between steps, so that
        the number of a letter that one daemon has shown is never confirmed at the next.
        """
        self.stop = Event()
        self._network = network
        self._folder = folder
        self._seed = seed
        self._job_chance = min(0.15, JOBS_MAX * STEP_S / seconds / network.count)
        self._jobs: list[str] = []
        self._models: list[str] = []

    def home(self, host: int) -> Path:
        return self._folder / f"h{host}"

    def client(self, host: int) -> Client:
        return Client(self.home(host))

    @contextmanager
    def _request(self, host: int, value: Value) -> Iterator[Callable[[Value], None]]:
        """Record a request. The body passes the answer to the yielded function, or raises."""
        invoked = self.log.invoke(f"h{host}", value)
        try:
            yield lambda answer: self.log.complete(invoked, "ok", answer)
        except MeshError as error:
            outcome = "fail" if error.code in REFUSALS else "unknown"
            self.log.complete(invoked, outcome, code=error.code)

    def use_host(self, host: int) -> None:
        """Post and read letters, and submit and watch jobs at one host, until `stop` is set."""
        rng = Random(f"{self._seed} host {host}")
        watched: deque[str] = deque()
        for step in count():
            if self.stop.wait(rng.uniform(0, 2 * STEP_S)):
                return
            if host not in self.members:
                continue
            with self.in_step[host]:
                name = f"h{host}-{step:06}"
                self._post(host, name, rng)
                self._read_letters(host)
                if watched and self._is_running(host, job := watched.popleft()):
                    watched.append(job)
                if rng.random() < self._job_chance and len(self._jobs) < JOBS_MAX:
                    self._submit(host, name, rng)
                    watched.append(name)

    def is_quiet(self) -> bool:
        """Return whether every member reaches all others, with no job or letter under way."""
        names = {f"h{host}" for host in self.members}
        for client in map(self.client, self.members):
            reached = {node["name"] for node in client.get("/v1/nodes") if node["reachable"]}
            if (
                not names <= reached
                or any(job["status"] == "running" for job in client.get("/v1/jobs"))
                or any(letter["name"] in names for letter in client.get("/v1/letters"))
            ):
                return False
        return not any(self._is_running(host, job) for host in self.members for job in self._jobs)

    def _is_running(self, host: int, job: str) -> bool:
        """Ask for one job, since a guardian that does not lead it leaves it out of its list.

        One that was cut off when the job ended hears of that only at the leader's next attempt.
        """
        with suppress(MeshError):
            return Mesh(self.home(host)).job(job)["status"] == "running"
        return False

    def final_reads(self) -> None:
        """Read every job, mailbox and model at every member. No other client may be running."""
        for host in self.members:
            self._read_letters(host)
            self.log.instant(f"h{host}", ReceiveLetter(), final=True)
            for job in self._jobs:
                self._read_finally(host, ReadJob(job), self._job_state)
                self._read_finally(host, ReadResults(job, {}), self._results)
            for model in self._models:
                self._read_finally(host, UseModel(model), self._infer)

    def _read_finally(self, host: int, request: Any, read: Callable[[int, Any], Value]) -> None:
        try:
            self.log.instant(f"h{host}", read(host, request), final=True)
        except MeshError as error:
            self.log.instant(f"h{host}", request, error.code, final=True)

    # --- letters --------------------------------------------------------------------------------

    def _post(self, host: int, name: str, rng: Random) -> None:
        destination = f"h{rng.choice(list(self.members))}"
        letter = PostLetter(name, destination, LIFETIME_S * SECOND, rng.choice(("", "a", "b")))
        query = {"to": destination, "stream": letter.stream, "lifetime_s": str(LIFETIME_S)}
        with self._request(host, letter) as answered:
            sent = self.client(host).post_bytes(
                "/v1/letters", query | {"wait_s": rng.choice(("0", "0.5"))}, name.encode()
            )
            answered(letter)
            if sent["state"] == "delivered":
                self.log.instant(f"h{host}", AwaitDelivery(name))

    def _read_letters(self, host: int) -> None:
        """Read and confirm letters until the mailbox is empty or the daemon fails."""
        mesh = Mesh(self.home(host))
        is_confirmed = True
        while is_confirmed:
            is_confirmed = False
            letters = []
            with self._request(host, ReceiveLetter()) as answered:
                letters = mesh.read(count=1)
                answered(ReceiveLetter(letters[0].body.decode() if letters else ""))
            for letter in letters:
                confirmation = ConfirmLetter(letter.body.decode())
                with self._request(host, confirmation) as answered:
                    mesh.take(letter)
                    answered(confirmation)
                    is_confirmed = True

    # --- jobs -----------------------------------------------------------------------------------

    def _submit(self, host: int, name: str, rng: Random) -> None:
        """Submit a job whose outputs differ between runs, so that a replaced result shows."""
        shards = rng.randint(1, 3)
        script = f"sleep {rng.choice((0, 1, 6))}; echo {name} {{begin}} $(date +%N)"
        sink = rng.choice([host, rng.choice(list(self.members))])
        job = Job(
            name=name,
            command=["sh", "-c", script],
            range=(0, shards),
            shards=shards,
            sink=f"h{sink}",
            deadline_s=LIFETIME_S,
        )
        start = StartJob(name, name, {shard: f"{name} {shard}" for shard in range(shards)})
        strict_s = 10.0 if rng.random() < 0.2 else None
        client = self.client(host)
        self._jobs.append(name)
        with self._request(host, start) as answered:
            row = submit_job(
                client, build_job(client, job, self._folder, 1), name, strict_s=strict_s
            )
            answered(
                replace(
                    start,
                    guardians=self._guardians(row),
                    guardians_wanted=row["guardians_wanted"],
                    durable=row["durable"],
                )
            )
            if rng.random() < 0.2:
                self._cancel(host, start, retries=rng.random() < 0.5)

    def _cancel(self, host: int, start: StartJob, *, retries: bool) -> None:
        mesh = Mesh(self.home(host))
        with self._request(host, CancelJob(start.job)) as answered:
            if (status := mesh.cancel(start.job)["status"]) != "cancelled":
                raise MeshError(f"still-{status}", "the cancellation has not been committed")
            answered(CancelJob(start.job))
            if retries:
                retry = replace(start, attempt=2)
                with self._request(host, retry) as retried:
                    retried(replace(retry, guardians=self._guardians(mesh.retry(start.job))))

    def _is_running(self, host: int, job: str) -> bool:
        """Read a job and its results so far, and return whether it should be read again."""
        state = None
        with self._request(host, ReadJob(job)) as answered:
            try:
                state = self._job_state(host, ReadJob(job))
            except NotFound:
                state = ReadJob(job)
                raise
            answered(state)
        if state is None:
            return True
        # The checker takes results at a wiped sink for newly stored ones, which a poll cannot tell.
        if state.sink and (sink := int(state.sink[1:])) not in self.lost_disks:
            with self._request(sink, ReadResults(job, {})) as answered:
                answered(self._results(sink, ReadResults(job, {})))
        return state.status == "running"

    def _job_state(self, host: int, read: ReadJob) -> ReadJob:
        row = Mesh(self.home(host)).job(read.job)
        shards = row["shard_list"] if row["status"] == "completed" else ()
        outputs = {shard["shard"]: shard["output"] for shard in shards if shard["output"]}
        sink = self.names[row["sink"]]
        return ReadJob(read.job, row["name"], row["attempt"], row["status"], sink, outputs)

    def _guardians(self, row: dict[str, Any]) -> tuple[str, ...]:
        return tuple(self.names.get(node, node) for node in row["guardians"])

    def _results(self, host: int, read: ReadResults) -> ReadResults:
        client = self.client(host)
        rows = [row for row in client.outputs(read.job, partial=True) if row["cid"]]
        answers = {row["shard"]: client.output(row).decode().rpartition(" ")[0] for row in rows}
        return ReadResults(read.job, {row["shard"]: row["cid"] for row in rows}, answers)

    def read_guardians(self, host: int) -> None:
        """Record the guardians of every job that a host knows."""
        for row in self.client(host).get("/v1/jobs"):
            self.log.instant(f"h{host}", ReadGuardians(row["job"], self._guardians(row)))

    # --- streams --------------------------------------------------------------------------------

    def write_streams(self) -> None:
        """Send one slow stream after another through the hosts' tunnels, until `stop` is set."""
        rng = Random(f"{self._seed} streams")
        for number in count():
            if self.stop.wait(rng.uniform(0, STEP_S)):
                return
            host = rng.choice(list(self.members))
            write = WriteStream(f"s{number}", rng.randint(1, 12) * BLOCK_BYTES)
            with self._request(host, write) as answered:
                try:
                    self._write_stream(host, write)
                except OSError as error:
                    raise MeshError("reset", str(error)) from error
                answered(write)

    def _write_stream(self, host: int, write: WriteStream) -> None:
        with self._network.tcp_socket(host) as connection:
            # A writer that gives up must reset the connection, because a FIN would end the stream.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.settimeout(20.0)
            connection.connect(("127.0.0.1", FORWARDED_PORT))
            for start in range(0, write.size, BLOCK_BYTES):
                connection.sendall(_block(write.stream, start))
                self.stop.wait(0.5)
            connection.shutdown(socket.SHUT_WR)
            if not connection.recv(1):
                raise ConnectionError("the reader did not confirm the end of the stream")

    def accept_streams(self, listeners: list[socket.socket]) -> None:
        """Read each connection to a host's listener in a thread of its own, until `stop` is set."""
        while not self.stop.is_set():
            for listener in select(listeners, [], [], 1.0)[0]:
                arguments = (listeners.index(listener), listener.accept()[0])
                Thread(target=self._read_stream, args=arguments, daemon=True).start()

    def _read_stream(self, host: int, connection: socket.socket) -> None:
        name = ""
        with suppress(OSError), connection, connection.makefile("rb") as file:
            while block := file.read(BLOCK_BYTES):
                name = name or block[:16].decode(errors="replace").strip()
                start = int(block[16:32]) if block[16:32].isdigit() else -1
                is_written = _block(name, start).startswith(block)
                read = ReadStream(name, start if is_written else -1, len(block))
                self.log.instant(f"h{host}", read)
            self.log.instant(f"h{host}", ReadStream(name, 0, 0))
            connection.sendall(b".")

    # --- served models --------------------------------------------------------------------------

    def use_models(self) -> None:
        """Serve a model, query it at any host for a minute, stop it, and begin again."""
        rng = Random(f"{self._seed} models")
        while not self.stop.is_set():
            name = f"m{len(self._models):04}"
            self._models.append(name)
            origin = rng.choice(list(self.members))
            file = str(DIGITS / "digits.onnx")
            self._model_command(origin, StartModel(name, name), "serve", file, "--name", name)
            for _ in range(12):
                if not self.stop.wait(5.0):
                    self._use_model(rng.choice(list(self.members)), name)
            for host in (origin, *self.members):
                if self._model_command(host, EndModel(name, name), "stop", name):
                    self._use_model(host, name)
                    break

    def _model_command(self, host: int, value: Value, *words: str) -> bool:
        """Record a `meshd model` command, and return whether it succeeded."""
        with self._request(host, value) as answered:
            inside = {NETWORK: self._network.name(host)}
            run = meshd("model", *words, home=self.home(host), **inside)
            if run.code:
                raise MeshError(f"exit-{run.code}", run.err)
            answered(value)
        return not run.code

    def _use_model(self, host: int, name: str) -> None:
        with self._request(host, UseModel(name)) as answered:
            answered(self._infer(host, UseModel(name)))

    def _infer(self, host: int, use: UseModel) -> UseModel:
        frame = np.load(DIGITS / "images.npy")[:1]
        (answer,) = Mesh(self.home(host)).infer(use.model, [frame], wait_s=10.0)
        if answer.error:
            raise MeshError("frame-refused", str(answer.error))
        return UseModel(use.model, use.model)


def _block(stream: str, start: int) -> bytes:
    return f"{stream:16}{start:016}".encode() * (BLOCK_BYTES // 32)
