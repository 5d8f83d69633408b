"""The calls of the blocking client that compare a mesh with a project, and make it match."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshd.client.connection import Client
from meshd.client.project.file import ProjectFile
from meshd.host.jobfiles.schema import StrPath

if TYPE_CHECKING:
    from meshd.client.project.plan import ProjectPlan

_log = logging.getLogger("meshd")


class ProjectCalls:
    """The part of `Mesh` that treats the tables of a pyproject.toml as what should run."""

    _client: Client

    def diff(
        self,
        project: StrPath = ".",
        *,
        prune: bool = False,
        warn: Callable[[str], None] = _log.warning,
    ) -> dict[str, Any]:
        """Compare a project with what the daemon has ordered, and return what `apply` would do.

        Args:
            project: The folder whose pyproject.toml has the tables `[tool.meshd.KIND.NAME]`.
            prune: Whether to include the stops of the project's items that have no table any more.
            warn: Receives each warning. By default they go to the "meshd" logger.

        Returns:
            A record with the keys "changed", "needs_attention", "project" and "items", which
                docs/reference/projects.md describes.

        Raises:
            InputError: "bad-project" if the file is invalid, or an error of a program's options.
            MeshError: Any error with which the daemon would refuse a change. The message has a
                line for each item that fails.
        """
        with self._plan(project, prune, 0, warn) as plan:
            for item in plan.items:
                plan.warn_of(item)
                if find_spec("numpy"):  # An installation of only the client may lack it.
                    from meshd.client.project.transfers import estimate_transfers

                    item.transfers = estimate_transfers(self._client, item)
        return plan.to_record()

    def apply(
        self,
        project: StrPath = ".",
        *,
        prune: bool = False,
        wait_s: float = 180.0,
        warn: Callable[[str], None] = _log.warning,
        report: Callable[[dict[str, Any]], None] | None = None,
    ) -> dict[str, Any]:
        """Start, update and stop work until it matches a project, and return the record of `diff`.

        Everything is checked before anything is changed. The call is idempotent, so a repeat
        finishes one that was interrupted. It waits for no pass and for no canary.

        Args:
            project: The folder whose pyproject.toml has the tables `[tool.meshd.KIND.NAME]`.
            prune: Whether to stop the project's items that have no table any more. Their data stay.
            wait_s: Seconds for which the update of a service may wait for its trial turn.
            warn: Receives each warning. By default they go to the "meshd" logger.
            report: Receives the record of each item once it is done. By default, each difference
                that needs a person goes to `warn`.

        Raises:
            MeshError: An error of `diff`, after which nothing has changed. Or the error of an
                order, such as a failed trial turn, after which the other orders have been given.
        """

        def warn_of_attention(item: dict[str, Any]) -> None:
            for each in item["attention"]:
                warn(f"{item['kind']} {item['name']}: {each['message']}: {each['command']}")

        with self._plan(project, prune, wait_s, warn) as plan:
            plan.apply(report or warn_of_attention)
        return plan.to_record()

    @contextmanager
    def _plan(
        self, project: StrPath, prune: bool, wait_s: float, warn: Callable[[str], None]
    ) -> Iterator[ProjectPlan]:
        from meshd.client.project.item import Planning
        from meshd.client.project.plan import ProjectPlan

        given: set[str] = set()

        def warn_once(warning: str) -> None:
            if warning not in given:
                given.add(warning)
                warn(warning)

        file = ProjectFile.from_folder(Path(project))
        with ExitStack() as files:
            planning = Planning(self._client, file, warn_once, wait_s, files)
            yield ProjectPlan.from_mesh(planning, prune=prune)
