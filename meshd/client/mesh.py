"""The mesh for a program: jobs and letters through its daemon, in blocking calls."""

from __future__ import annotations

import logging
import time
from base64 import b64decode
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from meshd.client.connection import Client, job_path
from meshd.client.upload import send_files, submit_job
from meshd.escaping import for_terminal
from meshd.jobfiles.build import BuiltJob, build
from meshd.jobfiles.parser import JobDocument
from meshd.jobfiles.read import check_job, read_job
from meshd.jobfiles.schema import Job
from protocols.errors import InputError, MeshError, NotFound
from protocols.letter import INBOX

if TYPE_CHECKING:
    from meshd.client.inference import Answer, FrameChannel

ASK_S = 60.0
"""How long one request waits at the daemon before it is asked again."""

RECEIPT_ASK_S = 2.0
"""The same for a receipt at first, so that a refusal is reported soon; then it doubles."""

_log = logging.getLogger("meshd")

_REFUSALS = {
    "port-full": "that port is full of unread letters: is its name right, and is it read?",
    "share-full": "its mailbox is full of unread letters of this node",
    "mailbox-full": "its mailbox is full",
    "disk-full": "its disk is full",
    "store-locked": "another program has locked its store",
}


@dataclass(frozen=True, slots=True)
class Letter:
    """A letter that was read. `node` is the id of its sender, `name` what people call that."""

    number: int
    node: str
    name: str
    port: str
    stream: str
    arrived_at: str
    """ISO 8601, UTC, of mission time."""
    body: bytes


class Mesh:
    """The mesh as one daemon sees it. Safe to use from several threads: it keeps no connection."""

    def __init__(self, home: Path | None = None) -> None:
        self._client = Client(home)

    def status(self) -> dict[str, Any]:
        return dict(self._client.get("/v1/status"))

    def nodes(self) -> list[dict[str, Any]]:
        return list(self._client.get("/v1/nodes"))

    # --- jobs -----------------------------------------------------------------------------------

    def submit(
        self, job: Job | Path, id: str | None = None, folder: Path | None = None, split: int = 1
    ) -> str:
        """Hand a job to the mesh; its id. The same id with the same job again is that job.

        `split` cuts its model into so many stages, each on the node that suits it.

        A `Job` names its files from `folder`, or from where the program runs; a job file, from
        where it lies. Raises InputError "bad-job-file" with every fault, or why it was refused.
        """
        accepted = submit_job(self._client, _built(job, folder, split), id)
        for warning in accepted.get("warnings", ()):
            _log.warning(warning)
        return str(accepted["job"])

    def run(
        self, job: Job | Path, id: str | None = None, folder: Path | None = None, split: int = 1
    ) -> list[bytes]:
        """`submit`, `wait` and `result` in one request. Raises as they do."""
        built = _built(job, folder, split)
        try:
            accepted, *ended = self._client.lines_of(
                "/v1/jobs/run", **send_files(self._client, built, id)
            )
        except MeshError as error:
            if error.code != "bad-method":
                raise
            accepted, ended = submit_job(self._client, built, id), []  # a daemon of release 0.1.0
        for warning in accepted.get("warnings", ()):
            _log.warning(warning)
        if ended and "outputs" in ended[0]:
            return [self._client.output(row) for row in ended[0]["outputs"]]
        self.wait(accepted["job"])
        return self.result(accepted["job"])

    def job(self, id: str) -> dict[str, Any]:
        """How a job stands, shard by shard."""
        return dict(self._client.get(job_path(id)))

    def wait(self, id: str) -> dict[str, Any]:
        """Wait until a job is over, however it ends."""
        try:
            changes = deque(self._client.lines(job_path(id, "/events?steps=no")), 1)
        except InputError:  # a daemon of release 0.1.0
            changes = deque(self._client.lines(job_path(id, "/events")), 1)
        last: dict[str, Any] = changes[0] if changes else {}
        if last.get("event") != "ended":
            raise MeshError("daemon-gone", "the daemon ended before the job")
        return last

    def result(self, id: str) -> list[bytes]:
        """What its shards put out, in their order; asked of the daemon that is the job's sink."""
        return [self._client.output(row) for row in self._client.outputs(id)]

    def partial_result(self, id: str) -> dict[int, bytes | None]:
        """What a cancelled, failed or running job has, by shard; None for a missing one."""
        rows = self._client.outputs(id, partial=True)
        return {row["shard"]: self._client.output(row) if row["cid"] else None for row in rows}

    def logs(self, id: str, *, follow: bool = False) -> Iterator[dict[str, Any]]:
        """What its shards wrote to standard error: text with its shard, node and instant."""
        query = "follow=yes" if follow else "follow=no"
        yield from self._client.lines(job_path(id, f"/logs?{query}"))

    def cancel(self, id: str) -> dict[str, Any]:
        return dict(self._client.post(job_path(id, "/cancel")))

    # --- served models --------------------------------------------------------------------------

    def infer(
        self,
        model: str,
        frames: Iterable[Any],
        *,
        window: int | None = None,
        latest: bool = False,
        wait_s: float = 60.0,
    ) -> Generator[Answer]:
        """The answers of a served model, in the order of the frames: arrays, or dicts of them.

        At most `window` frames are under way (8); the source is not read meanwhile. With `latest`
        it is read on, one frame is under way, and the newest waits. Raises NotFound
        "unknown-model", MeshError "not-running", or "time-out" after `wait_s` without an answer.
        """
        with closing(self.frame_channel(window, latest)) as channel:
            channel.open(model, frames, wait_s)
            yield from channel.answers()

    def frame_channel(self, window: int | None, latest: bool) -> FrameChannel:
        """What `infer` works with, not yet open."""
        from meshd.client.inference import FrameChannel

        return FrameChannel(self._client, window or (1 if latest else 8), latest)

    # --- letters --------------------------------------------------------------------------------

    def send(
        self,
        node: str,
        body: bytes,
        port: str = INBOX,
        stream: str = "",
        lifetime_s: float = 3_600.0,
        wait: bool = True,
        warn: Callable[[str], None] = _log.warning,
    ) -> str:
        """Send a letter; its id. With `wait` it returns when the receiver's daemon has it on disk.

        Else when this daemon has: from then on it is sent until it is there or has expired,
        whatever is restarted. Those of one `stream` are read in the order they were sent in.
        `warn` gets a line when the receiver refuses it for now.
        Raises MeshError "expired", or why it was not taken.
        """
        query = {"to": node, "port": port, "stream": stream, "lifetime_s": str(lifetime_s)}
        query["wait_s"] = str(RECEIPT_ASK_S if wait else 0.0)
        answer = self._client.post_bytes("/v1/letters", query, body)
        refusal = ""
        ask_s = RECEIPT_ASK_S
        while wait and answer["state"] == "sending":
            code = answer.get("refused")  # a daemon of 0.1.0 has none
            if code and refusal != (
                why := f"{_REFUSALS.get(code, 'refused')} [{for_terminal(code)}]"
            ):
                warn(
                    f"{node} refuses the letter to port {port!r}, which is sent again later: {why}"
                )
                refusal = why
            ask_s = min(2 * ask_s, ASK_S)
            answer = self._client.get(f"/v1/letters/{answer['letter']}", {"wait_s": str(ask_s)})
        if answer["state"] not in ("sending", "delivered"):
            message = f"the letter to {node} was not delivered within {lifetime_s:g} s"
            raise MeshError(answer["state"], f"{message}: {refusal}" if refusal else message)
        return str(answer["letter"])

    def receive(self, port: str = INBOX, wait_s: float | None = None) -> Generator[Letter]:
        """Letters as they come, for ever, or until none has come for `wait_s`.

        Several readers of a port share its letters. One is taken from the mailbox when the next is
        asked for: if its reader ends before, it goes back.
        """
        last = time.monotonic()
        while True:
            left = ASK_S if wait_s is None else min(ASK_S, last + wait_s - time.monotonic())
            with closing(self._claim(port, max(0.0, left))) as claimed:
                if (letter := next(claimed, None)) is not None:
                    yield letter
                    with suppress(NotFound):  # the program has taken it itself
                        self.take(letter)
                    last = time.monotonic()
                elif wait_s is not None and time.monotonic() >= last + wait_s:
                    return

    def _claim(self, port: str, wait_s: float) -> Generator[Letter]:
        """At most one letter, which no other reader gets until this is closed."""
        path = f"/v1/mail/next?{urlencode({'port': port, 'wait_s': wait_s})}"
        try:
            with closing(self._client.lines_of(path)) as rows:
                yield from map(_letter, rows)
        except NotFound:  # a daemon of release 0.1.0
            yield from self.read(port, wait_s)

    def read(self, port: str = INBOX, wait_s: float = 0.0, count: int = 1) -> list[Letter]:
        """The oldest letters not taken yet, also those that a reader has; waits for a first."""
        query = {"port": port, "wait_s": str(wait_s), "count": str(count)}
        return [_letter(row) for row in self._client.get("/v1/mail", query)]

    def take(self, letter: Letter) -> None:
        """Let the mailbox forget a letter."""
        self._client.post(f"/v1/mail/{letter.number}/taken")


def _built(job: Job | Path, folder: Path | None, split: int) -> BuiltJob:
    if isinstance(job, Job):
        document = JobDocument(job.to_document(), {})
        written = check_job(document, folder or Path.cwd(), "the job", "job")
    else:
        written = read_job(job)
    for warning in written.warnings:
        _log.warning(warning)
    return build(written, split)


def _letter(row: dict[str, Any]) -> Letter:
    body = b64decode(row["body"])
    fields = {name: row[name] for name in Letter.__slots__ if name != "body"}
    return Letter(**fields, body=body)
