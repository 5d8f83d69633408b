"""Static analysis of how an experiment script uses the mesh that is passed to it.

The result determines which simulation mode a run needs, and reveals misspelt attribute names before
any time is spent on simulation. The analysis follows the argument into other functions of the
script and of the modules beside it, wherever it is passed as a plain positional name.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MeshError
from sim.scenario.schema import Scenario
from sim.scenario.script_modules import own_modules

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef

_Place: TypeAlias = tuple[Path, int]
"""A file and a line in it."""

_PROBES = ("hasattr", "setattr", "AttributeError")
"""Names whose presence in a script suggests that it accesses missing attributes on purpose."""


@dataclass(slots=True)
class ScriptUse:
    """A summary of how a script's `experiment` function uses its argument, the mesh."""

    places: dict[str, _Place] = field(default_factory=dict)
    """The attributes of the mesh that the script reads, each with the place of its first use."""
    measures: set[str] = field(default_factory=set)
    """The metric names that the script passes to `measure`; for f-strings, the literal prefix."""
    has_other_measures: bool = False
    """Whether the script also passes `measure` names that are entirely computed at run time."""
    answer_places: dict[str, dict[str, _Place]] = field(default_factory=dict)
    """The attributes read from the result of each call such as `mesh.job()`, with first places."""
    is_complete: bool = True
    """Whether the analysis found every use: the argument is a mesh and never escapes."""
    takes_world: bool = False
    """Whether `experiment` is a synchronous function, which receives the `World` instead."""
    may_probe: bool = False
    """Whether the script may access a missing attribute on purpose, as with `hasattr`."""

    @property
    def members(self) -> frozenset[str]:
        return frozenset(self.places)


def script_use_of(scenario: Scenario, folder: Path) -> ScriptUse:
    """Analyse a scenario's script in `folder`; return an empty summary if there is no script."""
    return script_use(folder / scenario.script) if scenario.script else ScriptUse()


def script_use(path: Path) -> ScriptUse:
    """Analyse how the `experiment` function in a Python file uses its argument.

    A file that cannot be read or parsed gives an incomplete summary instead of an error, because
    loading the script reports the problem later.
    """
    try:
        script = _Source(path, "", ast.parse(read_user_text(path)))
        modules = dict(_parse_module(path.parent, *each) for each in own_modules(path).items())
    except MeshError, SyntaxError, ValueError:
        return ScriptUse(is_complete=False)
    reader = _Reader(modules)
    found = reader.function_called(script, "experiment")
    if found is None or found[1].decorator_list or not _parameters(found[1]):
        use = ScriptUse(is_complete=False)
    else:
        reader.follow(*found, _parameters(found[1])[0])
        use = reader.use
        use.takes_world = isinstance(found[1], ast.FunctionDef)
    nodes = [node for each in (script, *modules.values()) for node in ast.walk(each.tree)]
    use.may_probe = any(_is_name(node, word) for node in nodes for word in _PROBES)
    is_private = any(name.startswith("_") for name in use.places)
    use.is_complete = use.is_complete and not use.takes_world and not is_private
    return use


@dataclass(frozen=True, eq=False)
class _Source:
    """The syntax tree of the script, or of a module beside it."""

    path: Path
    package: str
    """The dotted name of the package to which its relative imports refer, or ""."""
    tree: ast.Module

    def imports_of(self, name: str) -> set[str]:
        """Return the dotted names of all that an import may bind to `name` in this file."""
        found = set()
        for node in ast.walk(self.tree):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    target = alias.name if alias.asname else alias.name.partition(".")[0]
                    found |= {target} if (alias.asname or target) == name else set()
            elif isinstance(node, ast.ImportFrom):
                above = self.package.rsplit(".", node.level - 1)[0] if node.level else ""
                module = ".".join(filter(None, (above, node.module)))
                bound = (each for each in node.names if (each.asname or each.name) in (name, "*"))
                found |= {f"{module}.{each.name}" for each in bound}
        return found


def _parse_module(folder: Path, file: str, source: bytes) -> tuple[str, _Source]:
    """Return the dotted name and the syntax tree of the module at the relative path `file`."""
    name = file.removesuffix(".py").replace("/", ".")
    package = name.rpartition(".")[0]
    return name.removesuffix(".__init__"), _Source(folder / file, package, ast.parse(source))


class _Reader:
    """An AST walker that traces the uses of one parameter through functions and modules."""

    def __init__(self, modules: dict[str, _Source]) -> None:
        self.use = ScriptUse()
        self._modules = modules
        self._followed: set[tuple[_Function, str]] = set()

    def function_called(
        self, source: _Source, dotted: str, seen: tuple[_Source, ...] = ()
    ) -> tuple[_Source, _Function] | None:
        """Return the function that a name such as `helper.send` means in a file, if that is sure.

        Args:
            seen: The files whose imports have led here, to end a cycle.
        """
        head, dot, rest = dotted.partition(".")
        functions = {node.name: node for node in source.tree.body if isinstance(node, _Function)}
        imports = source.imports_of(head)
        packages = {name.partition(".")[0] for name in self._modules}
        if not any(each.partition(".")[0] in packages for each in imports):
            return (source, functions[dotted]) if dotted in functions else None
        is_rebound = head in functions or any(_binds(n, head) for n in ast.walk(source.tree))
        if is_rebound or len(imports) > 1 or source in seen:
            return None
        module, _, name = f"{imports.pop()}{dot}{rest}".rpartition(".")
        other = self._modules.get(module)
        return None if other is None else self.function_called(other, name, (*seen, source))

    def follow(self, source: _Source, function: _Function, name: str) -> None:
        if (function, name) in self._followed:
            return
        self._followed.add((function, name))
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
                    self._read(source, parent, child, assigned)
            self._read_measure(parent, name)
        for call in self.use.places:
            places = self.use.answer_places.setdefault(call, {})
            for member in _members_of_answers(nodes, name, call):
                places.setdefault(member.attr, (source.path, member.lineno))

    def _read(
        self, source: _Source, parent: ast.AST, argument: ast.AST, assigned: set[str]
    ) -> None:
        if isinstance(parent, ast.Attribute):
            if parent.attr not in assigned:
                self.use.places.setdefault(parent.attr, (source.path, parent.lineno))
            return
        if isinstance(parent, ast.Call) and (
            found := self.function_called(source, ast.unparse(parent.func))
        ):
            for given, parameter in zip(parent.args, _parameters(found[1]), strict=False):
                if isinstance(given, ast.Starred):
                    break
                if given is argument:
                    self.follow(*found, parameter)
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
