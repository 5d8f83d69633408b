"""The `meshd run` command, which runs a Python script with the dependencies in its header."""

import io
import shlex
import tokenize
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.base.python_version import python_version
from meshd.base.units import parse_mebibytes
from meshd.cli import job_run
from meshd.cli.job import Submission
from meshd.cli.job_options import JobOptions, with_option_groups
from meshd.cli.output import Home, Json
from meshd.client.connection import Client
from meshd.client.options.program import ShardOptions, Texts, job_keys
from meshd.client.requirements import add_requirements, eligible_nodes
from meshd.host.adapters.terminal import print_warning
from meshd.host.dependencies.script_header import ScriptHeader, parse_header
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.default_memory import GPU_WORK_MEMORY_MB, with_default_memory
from protocols.errors import InputError, MeshError
from protocols.platforms import pythons_in
from protocols.reservations import PYTHON_MEMORY_MB

SCRIPT_BYTES_MAX = 16 << 20
"""Maximum size of a script."""

Script = Annotated[Path, Argument(metavar="SCRIPT", help="Python script to run.")]
Arguments = Annotated[
    Texts,
    Argument(metavar="[-- ARG...]", help="Arguments for the script, after a double dash."),
]
Packages = Annotated[
    Texts,
    Option("--with", help="Further requirement, or the path of a wheel. Can be repeated."),
]
Version = Annotated[
    str | None,
    Option(
        "--python",
        metavar="VERSION",
        help="Minor version of Python, such as 3.12. Default: that of meshd if the script accepts "
        "it and a node offers it, otherwise the newest such version.",
    ),
]
Memory = Annotated[
    str | None,
    Option(
        "--memory",
        sets="limits.memory_mb",
        read=parse_mebibytes,
        metavar="SIZE",
        help="Memory that each shard reserves and may use, such as 2G, or a number of MiB. "
        f"Default: a limit of {PYTHON_MEMORY_MB}, or {GPU_WORK_MEMORY_MB} with a GPU, and no "
        "reservation.",
    ),
]


@dataclass(frozen=True)
class _PythonShardOptions(ShardOptions):
    memory: Memory = None


@with_option_groups
def run(
    script: Script,
    arguments: Arguments = None,
    packages: Packages = None,
    python: Version = None,
    *,
    shard: _PythonShardOptions,
    options: JobOptions,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a Python script on the mesh, with the dependencies that it declares.

    The dependencies in the script's header (PEP 723) are resolved here with uv, and sent to the
    node as wheels. Add the script's own modules and data with --file. Ctrl-C cancels the job.

    Example: meshd run analyse.py --region Tokyo -- --threshold 0.8
    """
    source = _read_script(script)
    header = parse_header(_decoded(source, script), str(script))
    path = _path_in_job(script)
    keys = job_keys(shard, options)
    keys["limits"] = with_default_memory(keys["limits"], is_python=True)
    keys["name"] = options.title or script.name[:128]
    keys["command"] = ["python", "-u", f"./{path}", *(arguments or ())]
    client = Client(home)

    def complete(job: BuiltJob) -> None:
        if all(each["path"] != path for each in job.spec["files"]):
            job.spec["files"].append({"path": path, "cid": job.blobs.add(Content.of(source))})
        job.spec["python"] = _choose_python(client, job.spec["placement"], header, python)
        wanted = [*header.dependencies, *(packages or ())]
        add_requirements(client, job, wanted, header=(script, header.uv), warn=print_warning)

    job_run.run_job(client, keys, Submission(options.name), options, json=json, complete=complete)


def _read_script(script: Path) -> bytes:
    try:
        with script.open("rb") as file:
            source = file.read(SCRIPT_BYTES_MAX + 1)
    except OSError as error:
        hint = "" if script.suffix == ".py" else "; other programs run with `meshd job run`"
        raise InputError("missing-file", f"cannot read {script}: {error.strerror}{hint}") from None
    if len(source) > SCRIPT_BYTES_MAX:
        raise InputError("bad-script", f"{script} exceeds the limit of {SCRIPT_BYTES_MAX:,} bytes")
    if script.suffix in (".toml", ".json"):
        advice = f"try: meshd job submit {shlex.quote(str(script))}"
        raise InputError("usage", f"{script} is not a script; {advice}")
    return source


def _decoded(source: bytes, script: Path) -> str:
    """Decode a script as Python does (PEP 263), with universal newlines."""
    try:
        encoding, _ = tokenize.detect_encoding(io.BytesIO(source).readline)
        if b"\0" in source:
            raise ValueError("it has NUL bytes")
        return io.TextIOWrapper(io.BytesIO(source), encoding).read()
    except (SyntaxError, ValueError, LookupError) as error:
        message = f"{script} is not Python source ({error}); save it as UTF-8"
        raise InputError("bad-script", message) from None


def _path_in_job(script: Path) -> str:
    """Return the script's path below the working directory, so that it stays beside its modules."""
    from meshd.host.workers.child.run_folder import RESERVED_NAMES

    path = script.absolute()
    if path.is_relative_to(Path.cwd()) and ".." not in path.parts:
        relative = path.relative_to(Path.cwd())
        if relative.parts[0] not in RESERVED_NAMES:
            return str(relative)
    return f"{script.name}.py" if script.name in RESERVED_NAMES else script.name


def _choose_python(
    client: Client, placement: dict[str, Any], header: ScriptHeader, asked: str | None
) -> str:
    """Return the minor version of Python that runs a script.

    Raises:
        InputError: "usage" if the version that was asked for is invalid or not accepted.
        MeshError: "no-candidates" if the nodes offer no version that the script accepts.
    """
    wanted = f"the script requires Python {header.requires_python}"
    if asked is not None and not pythons_in([f"python.{asked}"]):
        raise InputError("usage", f"--python takes a minor version such as 3.12, not {asked!r}")
    if asked is not None and not header.share_allowed(asked):
        raise InputError("usage", f"{wanted}, not {asked}")
    nodes = eligible_nodes(client, placement).values()
    offered = pythons_in(name for features in nodes for name in features)
    allowed = [version for version in offered if header.share_allowed(version)]
    if offered and not allowed:
        message = f"{wanted}, but the nodes offer {', '.join(offered)}"
        raise MeshError("no-candidates", f"{message}; add one with `meshd up --python PATH`")
    # If nothing is offered, the daemon explains why no node qualifies.
    version = asked or (python_version() if python_version() in allowed else None)
    version = version or (allowed or [python_version()])[-1]
    if 0 < header.share_allowed(version) < 1:
        print_warning(f"{wanted}, and any patch release of {version} may run it")
    return version
