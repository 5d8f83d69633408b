"""The calls of the blocking client that tell a program about the node on which it runs."""

from pathlib import Path
from typing import Any

from meshd.client.connection import Client

CONTACTS_AHEAD_S = 1_200.0
"""Default period for which contacts are listed. A daemon's current plan usually covers it."""


class OnboardCalls:
    """The part of `Mesh` that gives a program its folder, and its node's position and contacts."""

    _client: Client

    @property
    def folder(self) -> Path:
        """An existing folder for the program's own files, which survive a crash of the node.

        It is `$MESHD_FOLDER` if that is set, and otherwise `program-data` in the daemon's home,
        which all programs of the node share and which is lost or restored with the node's disk.

        Raises:
            MeshError: "no-folder" if the folder cannot be created, or if the client uses a shared
                API and `$MESHD_FOLDER` is not set.
        """
        client = self._client
        return client.machine.folder(None if client.remote else client.home)

    def position(self) -> dict[str, Any]:
        """Return where this node is now, as predicted from its orbit and its own clock.

        Returns:
            A `NodePosition` record, with "latitude_deg", "longitude_deg" and "altitude_km" on the
                WGS-84 ellipsoid, the name of the "site", and the time in "at".

        Raises:
            NotFound: "no-site" if the node has neither an orbit nor a place on the ground.
        """
        return dict(self._client.get("/v1/position"))

    def contacts(self, within_s: float = CONTACTS_AHEAD_S) -> list[dict[str, Any]]:
        """Return this node's open and coming contacts, in the order in which they begin.

        Standing links are not contacts; `peers` lists all links that are up.

        Args:
            within_s: Seconds to look ahead. The times of a contact that reaches outside this
                period may be clipped.

        Returns:
            `PredictedContact` records, with keys such as "peer", "begin", "finish" and "open".

        Raises:
            NotFound: "no-site" or "no-plan" if no constellation or contact plan includes the node.
            InputError: "bad-duration" if `within_s` is not positive, or is too long.
        """
        answer = self._client.get("/v1/links", {"for": f"{within_s:f}s"})
        return sorted(answer["links"], key=lambda contact: (contact["begin"], contact["peer"]))
