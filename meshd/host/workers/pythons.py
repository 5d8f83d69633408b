"""Gives a command the Python, and the environment of packages, that its job requires."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from meshd.base.python_version import python_platform, python_version
from meshd.core import RunShard
from meshd.host.workers.environments import EnvironmentCache, Report, VerifyWheels
from meshd.host.workers.interpreters import Interpreter
from protocols.errors import MeshError
from protocols.platforms import ANY_PYTHON, best_platform
from protocols.types import Cid


@dataclass(frozen=True, slots=True)
class NodePythons:
    """The interpreters that one daemon offers, by minor version, and its cached environments."""

    interpreters: Mapping[str, Interpreter]
    environments: EnvironmentCache

    @asynccontextmanager
    async def prepared(
        self, shard: RunShard, files: Mapping[Cid, str], verify: VerifyWheels, report: Report
    ) -> AsyncIterator[tuple[RunShard, tuple[Path, ...]]]:
        """Yield the shard with the path of its Python, and the folders that it needs to read.

        Args:
            shard: A command that names a version of Python. If the node lacks that, and the wheels
                fit every version, it gets the daemon's.
            files: The path of each of the shard's blobs.
            verify: Verifies the wheels, if an environment must be built from them.
            report: Receives the progress of such a build.

        Raises:
            MeshError: "command-failed" if the node lacks that version, or an error of
                `EnvironmentCache.using`.
        """
        options = shard.options
        python = self.interpreters.get(options.python or "")
        if python is None and ANY_PYTHON in options.environments:
            python = self.interpreters.get(python_version())
        if python is None:
            message = f"the node has no Python {options.python}; start it with --python PATH"
            raise MeshError("command-failed", message)
        if not options.environments:
            yield _run_by(shard, python.program), python.folders
            return
        platform = best_platform(options.environments, python_platform())
        if platform is None:
            raise MeshError("environment-failed", f"the job has no wheels for {python_platform()}")
        wheels = {cid: Path(files[cid]) for cid in options.environments[platform]}
        async with self.environments.using(python, wheels, verify, report) as folder:
            shard = replace(shard, programs=str(folder / "bin"))
            yield _run_by(shard, str(folder / "bin" / "python")), (*python.folders, folder)


def _run_by(shard: RunShard, program: str) -> RunShard:
    """Replace the program of a command that is named "python"."""
    is_python = shard.command[:1] == ("python",)
    return replace(shard, command=(program, *shard.command[1:])) if is_python else shard
