"""The call of the blocking client that runs a command beside a resident program, as a job."""

import logging
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from meshd.base.intake.documents import ParsedDocument
from meshd.client.connection import Client
from meshd.client.text_arguments import checks_text
from meshd.client.upload import submit_job
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.schema import Job, Placement
from protocols.bounds import PUSHED_BYTES_MAX, WORK_S_MAX
from protocols.errors import InputError

EXEC_DEADLINE_S = 86_400.0
"""Default time within which a command must reach its node, run, and return its output."""

STDIN_FILE = "meshd-stdin"
"""Name of the file that carries standard input, since a job beside a program takes no inputs."""

_log = logging.getLogger("meshd")


@checks_text
class ExecCalls:
    """The part of `Mesh` that runs commands beside resident programs."""

    _client: Client

    def exec_resident(
        self,
        name: str,
        command: Sequence[str],
        *,
        on: str,
        files: Iterable[str | Path] = (),
        folder: str | Path | None = None,
        stdin: bytes = b"",
        output_mb: int | None = None,
        deadline_s: float = EXEC_DEADLINE_S,
        warn: Callable[[str], None] = _log.warning,
    ) -> str:
        """Run a command with a program's folder and rights on one node, and return its job's id.

        The call does not wait for the node, so use `wait` and `result` as for any job. The command
        finds the folder in `MESHD_FOLDER`, and gets neither the program's files nor its variables.

        Args:
            name: Name of a program that this daemon has started.
            command: The program to run and its arguments, as a list.
            on: Name or id of the node.
            files: Files or folders to put into the command's working directory.
            folder: The folder that those paths are relative to; the working directory by default.
            stdin: The command's standard input, which is empty by default.
            output_mb: Limit on the command's output in mebibytes, by default 16.
            deadline_s: Time within which the output must have arrived, by default one day.
            warn: Receives each warning. By default they go to the "meshd" logger.

        Raises:
            InputError: "usage", "bad-job-file" or "missing-file" if an argument is invalid.
            NotFound: "unknown-node", or "unknown-resident" unless this daemon has started the
                program on that node.
            MeshError: "capability-refused" without the permission `manage`, or "no-candidates" if
                the node's release is too old.
        """
        job = build_exec(
            name,
            command,
            on,
            files=files,
            folder=folder,
            stdin=Content.of(bytes(stdin)),
            output_mb=output_mb,
            deadline_s=deadline_s,
        )
        accepted = submit_job(self._client, job, None)
        for warning in accepted["warnings"]:
            warn(warning)
        return str(accepted["job"])


def build_exec(
    name: str,
    command: Sequence[str],
    node: str,
    *,
    files: Iterable[str | Path] = (),
    folder: str | Path | None = None,
    stdin: Content | None = None,
    output_mb: int | None = None,
    deadline_s: float = EXEC_DEADLINE_S,
) -> BuiltJob:
    """Validate a command and read its files. See `Mesh.exec_resident` for the arguments.

    Raises:
        InputError: "usage", "bad-job-file" or "missing-file".
    """
    if isinstance(command, str) or not command:
        raise InputError("usage", 'give the command as a list of words, such as ["ls", "-l"]')
    if not isinstance(node, str) or not node or "*" in node:
        raise InputError("usage", f"a command runs on one node, so name one instead of {node!r}")
    job = Job(
        kind="command",
        command=tuple(command),
        files=tuple(map(str, [files] if isinstance(files, str | Path) else files)),
        placement=Placement(nodes=(node,)),
        guardians=1,
        retries=0,
        deadline_s=deadline_s,
    )
    document: dict[str, Any] = job.to_document()
    limits = document["limits"] = {} if output_mb is None else {"output_mb": output_mb}
    if isinstance(deadline_s, int | float) and deadline_s > 0:
        limits["wall_s"] = min(deadline_s, WORK_S_MAX)
    title = f"exec {name}"[:128]
    built = build(check_job(ParsedDocument(document), Path(folder or Path.cwd()), "the job", title))
    if stdin is not None and stdin.size:
        built.spec["files"].append({"path": STDIN_FILE, "cid": built.blobs.add(stdin)})
        (shard,) = built.spec["shards"]
        shard["command"] = ["sh", "-c", f'exec "$@" <{STDIN_FILE}', "sh", *shard["command"]]
    built.spec.update(beside=name, live_output=True)
    if built.blobs.blobs and built.blobs.size <= PUSHED_BYTES_MAX:
        built.spec["inline_blobs"] = [bytes(content) for content in built.blobs.blobs.values()]
    return built
