"""The spacecraft of a scenario's satellites, with the state in which they start."""

from dataclasses import replace
from pathlib import Path

from msgspec import UNSET

from meshd.host.adapters.craft_files import read_craft
from meshd.scheduler.power.spacecraft import InitialConditions, Spacecraft
from sim.scenario.schema import Scenario


def craft_of(scenario: Scenario, folder: Path) -> Spacecraft | None:
    """Return the spacecraft of a scenario whose files are in `folder`, or None for mains power."""
    node = scenario.node
    craft = read_craft(node.craft, folder)
    if craft and node.array_w:
        craft = replace(craft, array_w=node.array_w)
    if craft and node.gpu_each_w:
        gpu_w = node.gpu_each_w * (node.gpus or 0)
        craft = replace(craft, gpu_w=gpu_w, work_w=craft.work_w - craft.gpu_w + gpu_w)
    given = [None if key is UNSET else key for key in (node.start_charge, node.start_temperature_k)]
    if craft is None or given == [None, None]:
        return craft
    return replace(craft, start=InitialConditions(scenario.start, *given))
