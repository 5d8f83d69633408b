"""The access model in a scenario: the `[link]` keys `access` and `dishes`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from meshd.host.adapters.access_files import read_access
from meshd.orbits.contacts.access_profile import AccessProfile
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Scenario

if TYPE_CHECKING:
    from sim.scenario.topology import Topology


def with_access(scenario: Scenario, folder: Path) -> Scenario:
    """Return the scenario with the numbers of its access profile in place of the profile's name.

    Raises:
        ScenarioError: If the profile cannot be read from `folder`.
    """
    name = scenario.link.access
    if not isinstance(name, str):
        return scenario
    with at_key("link.access"):
        profile = read_access(name, folder) if name else UNSET
    return replace(scenario, link=replace(scenario.link, access=profile))


def dishes_of(scenario: Scenario, setting: Topology) -> dict[str, AccessProfile]:
    """Return the access profile of each node that is a user terminal, by node name.

    Raises:
        ScenarioError: If `link.dishes` names an unknown node, or no node is a user terminal.
    """
    link = with_access(scenario, setting.folder).link
    if not isinstance(link.access, AccessProfile):
        return {}
    if link.dishes is UNSET:
        pairs = zip(setting.names, setting.kinds, strict=True)
        names = tuple(name for name, kind in pairs if kind == "ground")
    else:
        names = select_nodes(setting.selectable, link.dishes, "link.dishes")
    if not names:
        message = "no node is a user terminal: add stations, or name nodes in link.dishes"
        raise ScenarioError(message, "link.access")
    return dict.fromkeys(names, link.access)
