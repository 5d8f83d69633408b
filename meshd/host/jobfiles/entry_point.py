"""Checks a MODULE:FUNCTION before it is sent, by reading its source without running it."""

import ast
import posixpath
import symtable
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from importlib.util import decode_source, find_spec
from itertools import accumulate
from pathlib import Path

from meshd.base.names import did_you_mean
from meshd.base.resident_variables import LIBRARY_VARIABLE
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError
from protocols.faults import keyed


def check_entry_point(
    text: str,
    folder: Path,
    files: Collection[str],
    env: Mapping[str, object],
    *,
    has_requirements: bool,
) -> list[str]:
    """Refuse a function that could not start on any node, and return warnings about doubts.

    Args:
        text: The function, as MODULE:FUNCTION.
        folder: The folder to which `files` are relative.
        files: The paths of the files that are sent.
        env: The program's variables, whose PYTHONPATH says where modules are looked for.
        has_requirements: Whether the module may come from a package that is sent too.

    Raises:
        InputError: "missing-file" if the module is not sent, or "bad-job" for any other fault.
    """
    module, _, function = text.partition(":")
    roots = import_roots(env)
    if path := next((each for each in _paths_of(module, roots) if each in files), None):
        _check_source(folder, path, function, needs_async=bool(env.get(LIBRARY_VARIABLE)))
        return list(dict.fromkeys(_import_warnings(module, folder, files, roots)))
    meant = module.removesuffix(".py").removeprefix("./").replace("/", ".")
    if not function.isidentifier() or not all(map(str.isidentifier, meant.split("."))):
        advice = "write it like fire:watch, or give a command as a list of arguments"
        raise InputError("bad-job", f"{text!r} is not of the form MODULE:FUNCTION; {advice}")
    if meant != module:
        raise InputError("bad-job", f"{text!r} names a file; name its module: {meant}:{function}")
    package = module.partition(".")[0]
    if package == "meshd":
        return []
    if unsent := _unsent_path(module, folder, files, roots):
        raise InputError("missing-file", keyed(t"{text} needs {unsent}: send it with <'files'>"))
    if has_requirements:
        return []
    for path in _paths_of(module, ["src/"]):
        if path in files:
            message = f"the nodes would not find {path} as the module {module}"
            raise InputError("missing-file", f"{message}; set the variable PYTHONPATH=src")
    is_sent = any(root + package in files for root in roots)
    if not is_sent and (package in sys.modules or find_spec(package)):
        return [f"the module {module} is not sent along, so it must be installed on the nodes"]
    sent = [_module_at(name, roots) for name in files if name.endswith(".py")]
    message = keyed(t"the module {module} is in neither <'files'> nor <'requirements'>")
    raise InputError("missing-file", keyed(t"{message}{did_you_mean(module, sent)}"))


def import_roots(env: Mapping[str, object]) -> list[str]:
    """Return the prefixes of the paths at which a program finds its modules, such as "src/".

    They are the working directory, whose prefix is empty, and the relative entries of PYTHONPATH.
    """
    entries = map(posixpath.normpath, str(env.get("PYTHONPATH", "")).split(":"))
    return ["", *(f"{entry}/" for entry in entries if entry != "." and entry[0] != "/")]


def _paths_of(module: str, roots: Sequence[str]) -> tuple[str, ...]:
    """Return the files that may hold a module, in the order in which Python looks for them."""
    stem = module.replace(".", "/")
    paths = (f"{root}{stem}{end}" for root in roots for end in ("/__init__.py", ".py"))
    return () if "/" in module else tuple(paths)


def _module_at(path: str, roots: Sequence[str]) -> str:
    """Return the name of the module in a file. That of a package ends in `__init__`."""
    root = max((each for each in roots if path.startswith(each)), key=len)
    return path.removeprefix(root).removesuffix(".py").replace("/", ".")


def _unsent_path(
    module: str, folder: Path, files: Collection[str], roots: Sequence[str]
) -> str | None:
    """Return the file or package of a module that is in the folder but is not sent."""
    for path in _paths_of(module, roots):
        if path not in files and (folder / path).is_file():
            return path.removesuffix("/__init__.py")
    return None


def _check_source(folder: Path, path: str, function: str, *, needs_async: bool) -> None:
    """Parse a module, and raise "bad-job" unless it may have a function that takes a client."""
    try:
        source = decode_source(bytes(Content.of(folder / path)))
        tree = ast.parse(source, path)
        names = symtable.symtable(source, path, "exec").get_identifiers()
    except (SyntaxError, ValueError, RecursionError) as error:
        raise InputError("bad-job", f"{path} is not valid Python: {error}") from None
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef)
    defined = {each.name: each for each in tree.body if isinstance(each, kinds)}
    has_star = any(isinstance(each, ast.alias) and each.name == "*" for each in ast.walk(tree))
    if function not in names and "__getattr__" not in names and not has_star:
        hint = did_you_mean(function, defined)
        raise InputError("bad-job", f"{path} has no function {function!r}{hint}")
    found = defined.get(function)
    if found and not found.decorator_list and not _takes_one_argument(found.args):
        message = f"{path}, line {found.lineno}: the function gets one argument, its client"
        raise InputError("bad-job", f"{message}; define it as {function}(client)")
    if needs_async and isinstance(found, ast.FunctionDef) and not found.decorator_list:
        message = keyed(t"{path}, line {found.lineno}: <'library'> needs an async function")
        raise InputError("bad-job", keyed(t"{message}; define it with `async def`"))


def _takes_one_argument(parameters: ast.arguments) -> bool:
    positional = len(parameters.posonlyargs) + len(parameters.args)
    needs_more = positional - len(parameters.defaults) > 1 or None in parameters.kw_defaults
    return bool(positional or parameters.vararg) and not needs_more


def _import_warnings(
    module: str, folder: Path, files: Collection[str], roots: Sequence[str]
) -> Iterator[str]:
    """Follow the imports from a module through the sent files, and name those that would fail."""
    pending = [(f"the module {module}", name) for name in _with_packages(module)]
    seen: set[str] = set()
    while pending:
        importer, name = pending.pop()
        if name in seen or name.partition(".")[0] == "meshd":
            continue
        seen.add(name)
        if path := next((each for each in _paths_of(name, roots) if each in files), None):
            try:
                tree = ast.parse(decode_source(bytes(Content.of(folder / path))), path)
            except (SyntaxError, ValueError, RecursionError) as error:
                yield f"{importer} imports {path}, which is not valid Python: {error}"
            else:
                own = f"{name}.__init__" if path.endswith("/__init__.py") else name
                pending += [(path, each) for each in sorted(_imports(tree, own), reverse=True)]
        elif unsent := _unsent_path(name, folder, files, roots):
            seen.update(each for _, each in pending if each.startswith(f"{name}."))
            yield keyed(
                t"{importer} imports {unsent}, which is not sent along: add it to <'files'>"
            )


def _imports(tree: ast.Module, importer: str) -> set[str]:
    """Return the absolute names of all that a file imports, some of which may not be modules."""
    names: list[str] = []
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=aliases):
                names += (alias.name for alias in aliases)
            case ast.ImportFrom(module=module, names=aliases, level=level):
                package = importer.split(".")[:-level] if level else []
                names += (".".join(filter(None, (*package, module, each.name))) for each in aliases)
    return {each for name in names for each in _with_packages(name)}


def _with_packages(name: str) -> Iterator[str]:
    """Yield the packages that Python imports before a module, and then that module."""
    return accumulate(name.split("."), "{}.{}".format)
