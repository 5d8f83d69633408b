"""Writes the scenario of the chosen fleet, so that it runs from the folder of the search."""

import os
from pathlib import Path
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.intake.functions import is_function_name, split_function_name
from sim.report.atomic import replace_file
from sim.scenario.files import ScenarioFile, to_toml
from sim.scenario.input_files import with_version_files


def write_scenario(document: ScenarioFile, path: Path) -> None:
    """Save a scenario at another path, from where it names the same input files.

    Raises:
        InputError: "folder-unwritable".
    """
    scenario = document.scenario
    inline = dict(scenario.inline_files or ())

    def moved(name: str) -> str:
        if not name or name in inline or Path(name).expanduser().is_absolute():
            return name
        return os.path.relpath(document.folder.resolve() / name, path.parent.resolve())

    def function(text: Any) -> Any:
        if not is_function_name(text):
            return text
        file, name = split_function_name(text)
        return f"{moved(file)}:{name}" if name else moved(file)

    link = scenario.link
    scenario = replace(
        with_version_files(scenario, moved).with_true_catalog(moved(scenario.true_catalog)),
        script=moved(scenario.script),
        catalog=moved(scenario.catalog),
        link=replace(link, isl=function(link.isl), routing=function(link.routing), sources=UNSET),
        node=replace(scenario.node, placement=function(scenario.node.placement)),
    )
    replace_file(path, to_toml(scenario).encode())
