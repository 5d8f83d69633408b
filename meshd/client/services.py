"""The calls of the blocking client that show, ask and stop services."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from meshd.client.connection import Client


class ServiceRequests:
    """The part of `Mesh` that concerns services. Any daemon reaches those with guardians."""

    _client: Client

    def service(self, name: str) -> dict[str, Any]:
        """Return a service's state, its age and its guardians, as a `ServiceDetail` record.

        Args:
            name: Name or address of the service.

        Raises:
            MeshError: "unknown-service", or "no-quorum" if no node that knows it is in reach.
        """
        return dict(self._client.get(_path(name)))

    def ask_service(
        self, name: str, text: str, *, id: str | None = None, wait_s: float = 30.0
    ) -> dict[str, Any]:
        """Pass a text to a service's next turn, and return the new state as a `ServiceAnswer`.

        Args:
            name: Name or address of the service.
            text: The argument for the service's program.
            id: Makes the call idempotent, at any daemon. The service must have guardians.
            wait_s: Maximum time to wait for the answer.

        Raises:
            MeshError: "no-quorum" if no majority of the guardians is in reach, "outcome-unknown"
                or "time-out" if the request may still take effect, "request-exists" if another
                text has had this id, "not-running", or the code with which the program fails.
        """
        body = {"text": text, "wait_s": wait_s} | ({} if id is None else {"id": id})
        return dict(self._client.patient(wait_s).post(f"{_path(name)}/ask", **body))

    def stop_service(self, name: str, *, force: bool = False) -> dict[str, Any]:
        """Stop a service, and return its `ServiceDetail` record with the last state.

        Args:
            name: Name or address of the service.
            force: If no majority of its guardians answers, delete it from the nodes in reach.

        Raises:
            MeshError: "unknown-service", or "no-quorum" and "outcome-unknown" as in `ask_service`.
        """
        body = {"force": True} if force else {}
        return dict(self._client.post(f"{_path(name)}/stop", **body))


def _path(name: str) -> str:
    """Return the API's path for the service with a name or an address."""
    return f"/v1/services/{quote(name, safe='') or '-'}"
