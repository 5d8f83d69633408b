"""Static analysis of how an experiment script uses the mesh that is passed to it.

The result determines which simulation mode a run needs, and reveals misspelt attribute names before
any time is spent on simulation. The analysis follows the argument into other functions of the same
file, wherever it is passed as a plain positional name.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MeshError
from sim.scenario.schema import Scenario

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef

_PROBES = ("hasattr", "setattr", "AttributeError")
"""Names whose presence in a script suggests that it accesses missing attributes on purpose."""


@dataclass(slots=True)
class ScriptUse:
    """A summary of how a script's `experiment` function uses its argument, the mesh."""

    lines: dict[str, int] = field(default_factory=dict)
    """The attributes of the mesh that the script reads, each with the line of its first use."""
    measures: set[str] = field(default_factory=set)
    """The metric names that the script passes to `measure`; for f-strings, the literal prefix."""
    has_other_measures: bool = False
    """Whether the script also passes `measure` names that are entirely computed at run time."""
    answer_lines: dict[str, dict[str, int]] = field(default_factory=dict)
    """The attributes read from the result of each call such as `mesh.job()`, with first lines."""
    is_complete: bool = True
    """Whether the analysis found every use: the argument is a mesh and never escapes."""
    takes_world: bool = False
    """Whether `experiment` is a synchronous function, which receives the `World` instead."""
    may_probe: bool = False
    """Whether the script may access a missing attribute on purpose, as with `hasattr`."""

    @property
    def members(self) -> frozenset[str]:
        return frozenset(self.lines)


def script_use_of(scenario: Scenario, folder: Path) -> ScriptUse:
    """Analyse a scenario's script in `folder`; return an empty summary if there is no script."""
    return script_use(folder / scenario.script) if scenario.script else ScriptUse()


def script_use(path: Path) -> ScriptUse:
    """Analyse how the `experiment` function in a Python file uses its argument.

    A file that cannot be read or parsed gives an incomplete summary instead of an error, because
    loading the script reports the problem later.
    """
    try:
        module = ast.parse(read_user_text(path))
    except (MeshError, SyntaxError, ValueError):
        return ScriptUse(is_complete=False)
    functions = {node.name: node for node in module.body if isinstance(node, _Function)}
    experiment = functions.get("experiment")
    if experiment is None or experiment.decorator_list or not _parameters(experiment):
        return ScriptUse(is_complete=False)
    reader = _Reader(functions)
    reader.follow(experiment, _parameters(experiment)[0])
    use = reader.use
    use.takes_world = isinstance(experiment, ast.FunctionDef)
    use.may_probe = any(_is_name(node, word) for node in ast.walk(module) for word in _PROBES)
    is_private = any(name.startswith("_") for name in use.lines)
    use.is_complete = use.is_complete and not use.takes_world and not is_private
    return use


class _Reader:
    """An AST walker that traces the uses of one parameter through the functions of a file."""

    def __init__(self, functions: dict[str, _Function]) -> None:
        self.use = ScriptUse()
        self._functions = functions
        self._followed: set[tuple[str, str]] = set()

    def follow(self, function: _Function, name: str) -> None:
        if (function.name, name) in self._followed:
            return
        self._followed.add((function.name, name))
        nodes = [node for statement in function.body for node in ast.walk(statement)]
        if function.decorator_list or any(_binds(node, name) for node in nodes):
            self.use.is_complete = False  # the name may refer to another object here
            return
        assigned = {
            node.attr
            for node in nodes
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        }
        for parent in nodes:
            for child in ast.iter_child_nodes(parent):
                if _is_name(child, name):
                    self._read(parent, child, assigned)
            self._read_measure(parent, name)
        for call in self.use.lines:
            lines = self.use.answer_lines.setdefault(call, {})
            for member in _members_of_answers(nodes, name, call):
                lines.setdefault(member.attr, member.lineno)

    def _read(self, parent: ast.AST, argument: ast.AST, assigned: set[str]) -> None:
        if isinstance(parent, ast.Attribute):
            if parent.attr not in assigned:
                self.use.lines.setdefault(parent.attr, parent.lineno)
            return
        called = parent.func if isinstance(parent, ast.Call) else None
        function = self._functions.get(called.id) if isinstance(called, ast.Name) else None
        if function is not None and isinstance(parent, ast.Call):
            for given, parameter in zip(parent.args, _parameters(function), strict=False):
                if isinstance(given, ast.Starred):
                    break
                if given is argument:
                    self.follow(function, parameter)
                    return
        self.use.is_complete = False

    def _read_measure(self, node: ast.AST, name: str) -> None:
        if not isinstance(node, ast.Call) or not _is_member(node.func, name, "measure"):
            return
        match node.args:
            case [ast.Constant(str(text)) | ast.JoinedStr([ast.Constant(str(text)), *_]), *_]:
                self.use.measures.add(text)
            case _:
                self.use.has_other_measures = True


def _members_of_answers(nodes: list[ast.AST], name: str, call: str) -> Iterator[ast.Attribute]:
    """Yield each attribute access on the result of `await <name>.<call>(...)`.

    The result may be used directly, or through a variable that is never assigned anything else.
    """

    def is_answer(node: ast.AST) -> bool:
        awaited = node.value if isinstance(node, ast.Await) else None
        return isinstance(awaited, ast.Call) and _is_member(awaited.func, name, call)

    assignments = [node for node in nodes if isinstance(node, ast.Assign) and is_answer(node.value)]
    targets = [each.id for node in assignments for each in node.targets if type(each) is ast.Name]
    variables = {v for v in targets if targets.count(v) == sum(_binds(n, v) for n in nodes)}
    for node in nodes:
        if isinstance(node, ast.Attribute):
            owner = node.value
            if is_answer(owner) or (isinstance(owner, ast.Name) and owner.id in variables):
                yield node


def _is_member(node: ast.AST, name: str, member: str) -> bool:
    return isinstance(node, ast.Attribute) and node.attr == member and _is_name(node.value, name)


def _parameters(function: _Function) -> list[str]:
    return [each.arg for each in (*function.args.posonlyargs, *function.args.args)]


def _is_name(node: ast.AST, name: str) -> bool:
    return isinstance(node, ast.Name) and node.id == name


def _binds(node: ast.AST, name: str) -> bool:
    if isinstance(node, ast.Name):
        return node.id == name and not isinstance(node.ctx, ast.Load)
    return isinstance(node, ast.arg) and node.arg == name
