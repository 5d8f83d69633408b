"""The calls of the blocking client that make, list and measure links."""

from collections.abc import Generator
from typing import Any

from meshd.client.connection import Client
from meshd.client.text_arguments import checks_text

PING_S = 40.0
"""Longest time for which a daemon waits for the reply to one ping."""


@checks_text
class LinkCalls:
    """The part of `Mesh` that concerns links, routes and events."""

    _client: Client

    def connect(self, address: str) -> dict[str, Any]:
        """Open a standing link, which is redialled whenever it is lost, and wait until it is up.

        Args:
            address: The other daemon's multiaddr, such as `other.status()["addresses"][0]`.

        Returns:
            A `ConnectAnswer` record, with keys such as "name", "delay_ms" and "warning".

        Raises:
            InputError: "bad-address", or "own-address" for the daemon's own.
            MeshError: If no link comes up; the code gives the reason, such as "dial-refused".
        """
        return dict(self._client.post("/v1/connect", address=address))

    def disconnect(self, node: str) -> dict[str, Any]:
        """Remove a standing link at both of its ends, whichever of them has opened it.

        Args:
            node: Name, site or id of the node at the other end.

        Returns:
            A `DisconnectAnswer` record. Its "warning" says why the link may return, if it may.

        Raises:
            MeshError: "unknown-node", or "own-node" for the daemon itself.
        """
        return dict(self._client.post("/v1/disconnect", node=node))

    def peers(self) -> list[dict[str, Any]]:
        """Return the daemon's open links as `LinkStatus` records, sorted by the peer's "name".

        The standing links that are down are in `status()["links_down"]`.
        """
        return list(self._client.get("/v1/peers"))

    def ping(self, node: str, count: int = 1, *, interval_s: float = 1.0) -> dict[str, Any]:
        """Measure the round-trip time to a node. A lost ping does not raise: check "received".

        Args:
            node: Name, site or id of the node.
            count: Number of pings, from 1 to 100.
            interval_s: Pause between pings, from 0 to 60 seconds.

        Returns:
            A `PingAnswer` record. Each of its "pings" has "ok", "measured_rtt_ms" and "path".

        Raises:
            MeshError: "unknown-node", "bad-request" if an argument is out of range, or
                "no-contact-yet" if the ping would have to wait for a contact.
        """
        client = self._client.patient(count * (interval_s + PING_S))
        return dict(client.post("/v1/ping", node=node, count=count, interval_s=interval_s))

    def route(self, /, source: str, target: str, **options: str | float | None) -> dict[str, Any]:
        """Predict the route between two nodes or sites, as `meshd route --json` does.

        Args:
            source: The node or site at which the route starts.
            target: The node or site at which it ends.
            **options: Other parameters of `GET /v1/route`, such as `at="+20m"` or `by="hops"`.

        Returns:
            The route, with keys such as "path" and "one_way_ms".

        Raises:
            MeshError: "no-route" with the reason, "unknown-node", or "bad-request" for an option.
        """
        query = {name: str(value) for name, value in options.items() if value is not None}
        return dict(self._client.get("/v1/route", {**query, "from": source, "to": target}))

    def events(self, *, follow: bool = False) -> Generator[dict[str, Any]]:
        """Iterate over the daemon's last 1,000 events, oldest first.

        Args:
            follow: Whether to keep yielding new events as they occur.

        Yields:
            Dicts with the time in "at", a kind such as "link-down" in "event", and its details.

        Raises:
            MeshError: "daemon-gone" if the daemon stops meanwhile, or "watchers-full" if too many
                clients are already following events.
        """
        return self._client.lines(events_path(follow))


def events_path(follow: bool) -> str:
    """Return the API path of a daemon's recent events, and with `follow` of its future ones."""
    return f"/v1/events?follow={'yes' if follow else 'no'}"
