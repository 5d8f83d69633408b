"""The error that is raised for an invalid scenario, with the key at which the mistake is."""

from __future__ import annotations

from protocols.errors import InputError


class ScenarioError(InputError):
    """An error in a scenario that prevents it from running. Its code is "bad-scenario"."""

    def __init__(self, message: str, where: str = "") -> None:
        super().__init__("bad-scenario", f"{message}, at {where}" if where else message)
        self.where = where
        """Path of the offending key, such as `timeline[2].nodes`; "" for the whole scenario."""
