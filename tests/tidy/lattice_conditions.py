"""Finds the conditions outside routing and orbits that ask which kind of constellation is in use.

`python -m tests.tidy.lattice_conditions [ROOT]` lists those of this or another checkout.

A condition is an expression whose truth is tested, or a comparison. It asks for a lattice if it
tests a lattice or a flag named after one, compares something with the text "lattice", tests for a
class of lattices, or takes a missing contact plan of a router as a stand-in.
"""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

EXEMPT = ("orbits", "cluster", "routing", "sky", "contacts", "lattice", "kernels")
"""The packages that may ask. The last four are the parts of `orbits` in release 0.3.0."""

LATTICE = re.compile(r"(^|_)lattice(_of)?$")
"""The names of variables, attributes and functions that give a lattice or say if there is one."""


def conditions_in(tree: ast.AST) -> list[int]:
    """Return the number of each line of a module that asks for a lattice."""
    plans = {"router.plan"}
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.NamedExpr) and _is_plan(node.value, {"router.plan"}):
            plans.add(ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target))
    return sorted({test.lineno for test in _tested(tree) if _asks(test, plans)})


def _tested(tree: ast.AST) -> Iterator[ast.expr]:
    """Yield every expression whose truth is tested, and the operands of every comparison."""
    for node in ast.walk(tree):
        match node:
            case ast.If() | ast.IfExp() | ast.While() | ast.Assert():
                yield node.test
            case ast.comprehension():
                yield from node.ifs
            case ast.BoolOp():
                yield from node.values
            case ast.UnaryOp(op=ast.Not()):
                yield node.operand
            case ast.Compare(comparators=[ast.Constant(value=None)]):
                yield node.left
            case ast.Compare(comparators=[ast.Constant(value="lattice")]):
                yield node.comparators[0]
            case ast.Call(func=ast.Name(id="any" | "all"), args=[ast.GeneratorExp(elt=each)]):
                yield each
            case ast.Call(func=ast.Name(id="isinstance"), args=[_, kind]):
                yield kind


def _asks(test: ast.expr, plans: set[str]) -> bool:
    match test:
        case ast.NamedExpr(value=inner):
            return _asks(inner, plans)
        case ast.Call(func=ast.Attribute(attr="get"), args=[inner]) | ast.Call(func=inner):
            return _asks(inner, plans)
        case ast.Constant(value=value):
            return value == "lattice"
        case ast.Name(id=name) | ast.Attribute(attr=name):
            is_class = name in ("LatticeRouter", "LatticeGeometry", "PlanRouter", "PlanGeometry")
            return is_class or bool(LATTICE.search(name)) or _is_plan(test, plans)
    return False


def _is_plan(value: ast.expr, plans: set[str]) -> bool:
    text = ast.unparse(value)
    return text in plans or text.endswith("router.plan")


def conditions_under(root: Path) -> list[str]:
    """Return the conditions in a checkout's `meshd` as "path:line: text"."""
    found = []
    for path in sorted((root / "meshd").rglob("*.py")):
        name = path.relative_to(root)
        text = path.read_text(encoding="utf-8")
        if name.parts[1] not in EXEMPT and re.search(r"(?i)lattice|router\.plan", text):
            lines = text.splitlines()
            found += [f"{name}:{n}: {lines[n - 1].strip()}" for n in conditions_in(ast.parse(text))]
    return found


if __name__ == "__main__":
    conditions = conditions_under(Path(sys.argv[1] if sys.argv[1:] else "."))
    files = {condition.partition(":")[0] for condition in conditions}
    lines = [*conditions, f"{len(conditions)} conditions in {len(files)} files"]
    sys.stdout.writelines(f"{line}\n" for line in lines)
