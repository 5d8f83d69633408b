"""The calls of the asynchronous client for resident programs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeVar

from meshd.client.mesh import Mesh
from meshd.client.resident_program import Program

T = TypeVar("T")


class AsyncResidentCalls(ABC):
    """The part of `AsyncMesh` for resident programs, which keep running beside some nodes."""

    _mesh: Mesh

    async def start_resident(
        self, name: str, program: Program = None, *, on: Iterable[str], **options: Any
    ) -> dict[str, Any]:
        """Keep a program running beside some nodes, and return its `ResidentSummary` record.

        Args:
            name: Name of the program: up to 28 letters, digits, "-" and "_".
            program: A function as "MODULE:FUNCTION", or a command as a list.
            on: Names or ids of the nodes, or patterns of names such as "s-*".
            **options: The other arguments of `Mesh.start_resident`, such as `files`.

        Raises:
            MeshError: "resident-exists", or another error of `Mesh.start_resident`.
        """
        return await self._run(partial(self._mesh.start_resident, name, program, on=on, **options))

    async def update_resident(
        self, name: str, program: Program = None, **options: Any
    ) -> dict[str, Any]:
        """Roll out a new version of a resident program, and return its `ResidentSummary` record.

        Args:
            name: Name of the program.
            program: A function as "MODULE:FUNCTION", or a command as a list.
            **options: The other arguments of `Mesh.update_resident`, such as `canary`.

        Raises:
            MeshError: "unknown-resident", or another error of `Mesh.update_resident`.
        """
        return await self._run(partial(self._mesh.update_resident, name, program, **options))

    async def residents(self) -> list[dict[str, Any]]:
        """Return a `ResidentSummary` record for each program that the daemon started or runs."""
        return await self._run(self._mesh.residents)

    async def resident(self, name: str) -> dict[str, Any]:
        """Return what each node has last reported about a program, as a `ResidentSummary` record.

        Args:
            name: Name of the program.

        Raises:
            NotFound: "unknown-resident" if the daemon has neither started it nor runs it.
        """
        return await self._run(partial(self._mesh.resident, name))

    async def resident_logs(self, name: str, on: str | None = None) -> list[dict[str, Any]]:
        """Return the end of a program's log on each node, as `ResidentLog` records.

        Args:
            name: Name of the program.
            on: Name or pattern of the only nodes whose logs are wanted.

        Raises:
            NotFound: "unknown-resident", or "unknown-node" if `on` matches none of its nodes.
        """
        return await self._run(partial(self._mesh.resident_logs, name, on))

    async def stop_resident(self, name: str, *, here: bool = False) -> dict[str, Any]:
        """Stop a program on each node at its next contact, and return its `ResidentSummary` record.

        Args:
            name: Name of the program.
            here: Stop only this node's copy. This is implied if another node started the program.

        Raises:
            NotFound: "unknown-resident" if the daemon has neither started it nor runs it.
        """
        return await self._run(partial(self._mesh.stop_resident, name, here=here))

    async def remove_resident(self, name: str, *, here: bool = False) -> dict[str, Any]:
        """Delete a stopped program with its folders, and return its last `ResidentSummary` record.

        Args:
            name: Name of the program.
            here: Delete only this node's copy. This is implied if another node started the program.

        Raises:
            MeshError: "unknown-resident", or "not-finished" if it has not been told to stop.
        """
        return await self._run(partial(self._mesh.remove_resident, name, here=here))

    async def heartbeat(self) -> bool:
        """Reset the watchdog of the calling resident program.

        Returns:
            True in a resident program. In any other, the call does nothing and returns False.
        """
        return await self._run(self._mesh.heartbeat)

    @abstractmethod
    async def _run(self, call: Callable[[], T]) -> T:
        """Make a call of the blocking client in a worker thread."""
