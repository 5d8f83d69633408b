"""Static analysis of the timeline actions that an experiment script may perform with `do`.

The heap driver uses them to choose the fastest simulation mode, and to prepare versions of the sky.
"""

import ast
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MeshError
from sim.scenario.actions import (
    ACTIONS,
    Action,
    ModelServer,
    PublishSky,
    ServeModel,
    StartResidentAction,
)
from sim.scenario.schema import Scenario
from sim.scenario.script_modules import own_modules

CALLER = "<caller>"
"""The name that stands for the code that drives a `Simulation`, which has no file to analyse."""

CALLS_FILE = "simulation_calls.py"
"""Name of the script in the folder of a saved `Simulation`."""

SKY_VERSIONS_FLAG = "HAS_SKY_VERSIONS"
"""The variable by which that script says whether its run was prepared for `publish-sky`."""


class ScriptActions(NamedTuple):
    """The types of action that a script may perform."""

    kinds: frozenset[type[Action]] = frozenset()
    is_exact: bool = True
    """Whether every call of `do` has a literal word, so that the script can do no other action."""

    @property
    def words(self) -> list[str]:
        """The words of these actions, such as `kill`."""
        return [word for word, kind in ACTIONS.items() if kind in self.kinds]


def caller_script(words: Iterable[str]) -> str:
    """Return the `script` of a scenario whose caller has declared the actions with these words."""
    return " ".join((CALLER, *sorted(set(words))))


def script_actions(scenario: Scenario, folder: Path) -> ScriptActions:
    """Return the actions of a scenario's script and of the modules beside it.

    If some call of `do` has no literal word, every action whose word or class the source mentions
    counts.
    """
    if not scenario.script:
        return ScriptActions()
    first, *declared = scenario.script.split(" ")
    if first == CALLER:
        return ScriptActions(frozenset(ACTIONS[word] for word in ACTIONS.keys() & declared))
    path = folder / scenario.script
    files = (path, *(path.parent / name for name in own_modules(path)))
    nodes = [node for file in files for node in _nodes_of(file)]
    has_server = any(getattr(node, "arg", _mention(node)) == "server" for node in nodes)
    for node in nodes if path.name == CALLS_FILE else ():
        match node:
            case ast.Assign([ast.Name(name)], ast.Constant(flag)) if name == SKY_VERSIONS_FLAG:
                prepared: dict[type[Action], object] = {
                    PublishSky: flag,
                    StartResidentAction: "start-resident" in map(_mention, nodes),
                    ModelServer: has_server,
                }
                return ScriptActions(frozenset(filter(prepared.get, prepared)))
    members = [node.attr for node in nodes if isinstance(node, ast.Attribute)]
    words = [word for word in map(_word_of_do, nodes) if word]
    is_exact = len(words) == members.count("do")
    if not is_exact:
        words = [*members, *map(_mention, nodes)]
    kinds = {kind for word, kind in ACTIONS.items() if word in words or kind.__name__ in words}
    if "publish_sky" in members:
        kinds.add(PublishSky)
    if has_server and ServeModel in kinds:
        kinds.add(ModelServer)
    return ScriptActions(frozenset(kinds), is_exact)


def may_do(scenario: Scenario, folder: Path, *kinds: type[Action]) -> bool:
    """Return whether a scenario's timeline or its script may have an action of one of the types."""
    used = script_actions(scenario, folder).kinds.union(map(type, scenario.timeline))
    return not used.isdisjoint(kinds)


def has_modelled_commands(scenario: Scenario, folder: Path) -> bool:
    """Return whether a scenario may model resident programs or servers, which are commands."""
    has_server = any(isinstance(each, ServeModel) and each.server for each in scenario.timeline)
    return has_server or may_do(scenario, folder, StartResidentAction, ModelServer)


def place_of_metric(script: Path, name: str) -> str:
    """Return the file and line at which a script last spells a metric's name, else `experiment`."""
    nodes = _nodes_of(script)
    lines = [node.lineno for node in nodes if isinstance(node, ast.Constant) and node.value == name]
    functions = (node for node in nodes if isinstance(node, ast.FunctionDef))
    lines = lines or [node.lineno for node in functions if node.name == "experiment"]
    return f"{script.name}:{max(lines)}" if lines else script.name


def _nodes_of(path: Path) -> list[ast.AST]:
    """Return all nodes of a file's syntax tree, or none if loading the file will fail anyway."""
    try:
        return list(ast.walk(ast.parse(read_user_text(path))))
    except MeshError, SyntaxError, ValueError:
        return []


def _word_of_do(node: ast.AST) -> str:
    """Return the word of a call such as `mesh.do("cut")`, or "" for any other node."""
    match node:
        case ast.Call(ast.Attribute(attr="do"), [ast.Constant(str(word)), *_]):
            return word
    return ""


def _mention(node: ast.AST) -> str:
    """Return the text of a string, or the name of a variable or an import; "" for other nodes."""
    match node:
        case ast.Constant(str(text)) | ast.Name(text) | ast.alias(text):
            return text
    return ""
