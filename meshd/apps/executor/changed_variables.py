"""Finds the variables of modules that a script may have changed, and pickles them for workers."""

from __future__ import annotations

import ast
import dis
import itertools
import random
import re
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from importlib.util import decode_source
from pathlib import Path, PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any

from meshd.apps.executor.worker.variables import (
    ABSENT,
    CONTAINERS,
    Change,
    SentValue,
    fingerprint,
    import_root,
    variable_at,
)

VALUE_BYTES_MAX = 64 << 20
"""Maximum size of the pickle of a changed variable."""

SEPARATE_KEYS_MAX = 256
"""Maximum length of a dictionary whose entries travel separately, so that each can fail alone."""

_ASSIGNMENT = re.compile(r"^(?!__)(\w+) *(?::[^=\n]+)?= *(.*(?:\n[ \t)\]}].*)*)", re.MULTILINE)
"""An assignment at the top level of a module. Parsing a large package whole would take seconds."""


def suspect_variables(modules: dict[str, ModuleType]) -> dict[tuple[str, str], Change]:
    """Return the variables that the script may have changed, given its own imported modules."""
    assigned = set(_assigned_by_script())
    sources = {name: source_of(module) for name, module in modules.items()}
    rebound = assigned | {(name, n) for name, text in sources.items() for n in _writers(text)[0]}
    found = set(rebound)
    for name, text in sources.items():
        found.update((name, n) for n in _changed_globals(modules[name], text))
        # A function that sets a flag such as `LOADED` may also have filled a table.
        used = ((name, n) for n in _writers(text)[1] if _is_mutable(variable_at(name, n)))
        found.update(used)
    rebound |= _copies_of(found, rebound, sources)
    changes = {}
    for key in sorted(found | rebound):
        value = variable_at(*key)
        if value is not ABSENT and (key in assigned or not _is_per_process(value, key)):
            kind = "" if key in assigned or type(value) in CONTAINERS else type(value).__name__
            changes[key] = (fingerprint(value, key[0]), key not in rebound, kind)
    return changes


def _copies_of(
    found: set[tuple[str, str]], rebound: set[tuple[str, str]], sources: dict[str, str]
) -> set[tuple[str, str]]:
    """Return the globals that an import has copied or computed from one of some variables.

    Their values depend on whether that import came before the change.
    """
    names = {path.rpartition(".")[2] for _, path in found}
    shared = {id(v) for key in found - rebound if type(v := variable_at(*key)) in CONTAINERS}
    owners = {module.rpartition(".")[2] for module, _ in found}
    copies = set()
    for module, source in sources.items():
        if module.rpartition(".")[2] in owners or any(owner in source for owner in owners):
            variables = vars(sys.modules[module])
            copied = (name for name in names & variables.keys() if name not in _literals(source))
            derived = (n for n, words in _formulas(source) if names & words)
            copies |= {(module, name) for name in (*copied, *derived)}
    values = {key: variable_at(*key) for key in copies - found}
    return {key for key, value in values.items() if id(value) not in shared}


def sent_value(module: str, path: str, dump: Callable[[object], bytes]) -> SentValue | None:
    """Return a variable as a worker gets it, or None if it is a cache that a worker must refill."""

    def attempt(value: object) -> bytes | str:
        try:
            data = dump(value)
        except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
            return str(error)
        return data if len(data) <= VALUE_BYTES_MAX else f"it exceeds {VALUE_BYTES_MAX >> 20} MiB"

    value = variable_at(module, path)
    if type(value) is FunctionType and (value.__module__, value.__qualname__) == (module, path):
        value = _copy_of_patch(value)
    is_small = type(value) is dict and len(value) <= SEPARATE_KEYS_MAX
    if is_small and all(type(key) is str for key in list(value)):
        entries = {k: (fingerprint(v, module), attempt(v)) for k, v in list(value.items())}
        failed = [key for key, (_, data) in entries.items() if isinstance(data, str)]
        for key in failed if failed and _is_cache(module, path) else ():
            del entries[key]
        return entries
    data = attempt(value)
    return None if isinstance(data, str) and _is_cache(module, path) else data


def _copy_of_patch(function: FunctionType) -> FunctionType:
    """Copy a patch that has taken the name of the original, for which `pickle` would mistake it."""
    if function.__globals__ is vars(sys.modules[function.__module__]):
        return function
    parts = (function.__globals__, None, function.__defaults__, function.__closure__)
    copy = FunctionType(function.__code__, *parts)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy


def source_of(module: ModuleType) -> str:
    """Return the text of a module's file, or "" if that is gone or is no source."""
    with suppress(OSError, TypeError, SyntaxError, ValueError):
        return decode_source(Path(vars(module).get("__file__") or "").read_bytes())
    return ""


def script_code() -> list[CodeType]:
    """Return the code of the script's functions and of its running frames, with nested code."""
    script = vars(sys.modules["__main__"])
    functions = [each for each in list(script.values()) if type(each) is FunctionType]
    codes = [each.__code__ for each in functions if each.__globals__ is script]
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is script:
            codes.append(frame.f_code)
        frame = frame.f_back
    for code in codes:  # The list grows.
        codes.extend(each for each in code.co_consts if isinstance(each, CodeType))
    return codes


def _assigned_by_script() -> Iterator[tuple[str, str]]:
    """Yield the module and path of each imported attribute that the script assigns."""
    script = vars(sys.modules["__main__"])
    for first, *rest in itertools.chain.from_iterable(map(_attribute_targets, script_code())):
        holder = script.get(first)
        if isinstance(holder, type):
            module = holder.__module__
            rest.insert(0, holder.__qualname__)
        else:
            module = holder.__name__ if isinstance(holder, ModuleType) else "__main__"
        while rest[1:] and isinstance(inner := variable_at(module, rest[0]), ModuleType):
            module = inner.__name__
            del rest[0]
        if module in sys.modules and module.partition(".")[0] not in ("__main__", "sys", "meshd"):
            yield module, ".".join(rest)


@lru_cache(256)
def _attribute_targets(code: CodeType) -> list[tuple[str, ...]]:
    """Return the dotted names that code assigns, such as ("json", "dumps")."""
    targets = []
    chain: list[str] = []
    for instruction in dis.get_instructions(code):
        if instruction.opname in ("LOAD_NAME", "LOAD_GLOBAL"):
            chain = [instruction.argval]
        elif chain and instruction.opname == "LOAD_ATTR":
            chain.append(instruction.argval)
        elif instruction.opname != "EXTENDED_ARG":
            if chain and instruction.opname == "STORE_ATTR":
                targets.append((*chain, instruction.argval))
            chain = []
    return targets


def _changed_globals(module: ModuleType, source: str) -> Iterator[str]:
    """Yield the globals that differ from their literal in the source, and context variables."""
    variables = dict(vars(module))
    yield from (name for name, value in variables.items() if type(value) is ContextVar)
    for name, literal in _literals(source).items():
        value = variables.get(name)
        with suppress(Exception):  # Comparing runs the user's code, and fails for arrays.
            if type(value) is type(literal) and value == literal:
                continue
        yield name


@lru_cache(4_096)
def _literals(source: str) -> dict[str, Any]:
    """Return the literals that the top level of a module assigns, by their names."""
    literals = {}
    for name, text in _ASSIGNMENT.findall(source):
        with suppress(SyntaxError, ValueError, TypeError), warnings.catch_warnings(action="ignore"):
            literals[name] = ast.literal_eval(text)
    return literals


@lru_cache(4_096)
def _formulas(source: str) -> list[tuple[str, frozenset[str]]]:
    """Return the other names that the top level assigns, each with the words of its expression."""
    found = (each for each in _ASSIGNMENT.findall(source) if each[0] not in _literals(source))
    return [(name, frozenset(re.findall(r"\w+", text))) for name, text in found]


def _functions(source: str) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    with suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        nodes = ast.walk(ast.parse(source))
        return [each for each in nodes if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
    return []


def _names(node: ast.AST) -> set[str]:
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name)}


@lru_cache(4_096)
def _writers(source: str) -> tuple[set[str], set[str]]:
    """Return the names that functions declare `global`, and all that they and helpers use."""
    functions = _functions(source) if re.search(r"^[ \t]+global ", source, re.MULTILINE) else []
    declared: set[str] = set()
    used: set[str] = set()
    for function in functions:
        if names := [n for x in ast.walk(function) if isinstance(x, ast.Global) for n in x.names]:
            declared.update(names)
            used |= _names(function)
    while more := {n for each in functions if each.name in used for n in _names(each)} - used:
        used |= more
    return declared, used


def _is_cache(module: str, name: str) -> bool:
    """Return whether a function of a module fills a variable when it finds something missing."""
    for function in _functions(source_of(sys.modules[module])):
        text = ast.unparse(function)
        word = rf"(?<![\w.]){re.escape(name)}\b"
        is_tested = re.search(rf"(?:if |try:\n).*{word}|{word}\.get\(", text)
        if re.search(rf"{word}\.setdefault\(", text) or (
            is_tested and re.search(rf"{word}(?:\[.*\])? = ", text[is_tested.end() :])
        ):
            return True
    return False


def _is_mutable(value: object) -> bool:
    """Return whether a value is data that can change in place, unlike code or a constant."""
    constants = (ModuleType, PurePath, str, bytes, int, float, tuple, frozenset, type(None))
    return not callable(value) and not issubclass(type(value), constants)


def _is_per_process(value: object, key: tuple[str, str]) -> bool:
    """Return whether a worker needs its own: a random generator, or a path among the modules.

    With copies of one generator, all workers would draw the same numbers.
    """
    if issubclass(type(value), random.Random) or type(value).__module__.startswith("numpy.random"):
        literals = _literals(source_of(sys.modules[key[0]]))
        return key[1] not in literals or _is_cache(*key)
    if not issubclass(type(value), str | PurePath):
        return False
    source = source_of(sys.modules[key[0]])
    is_computed = re.search(rf"\b{re.escape(key[1])}\b.*=.*__file__", source)
    return bool(is_computed) and f"{value}/".startswith(import_root(key[0]))
