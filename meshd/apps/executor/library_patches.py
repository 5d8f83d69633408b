"""Finds the attributes of libraries that the script may have replaced.

A library has too much state of its own to be compared whole, as the caller's own modules are.
"""

import dis
import itertools
import sys
import threading
from collections.abc import Container, Iterable, Iterator
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType

from meshd.apps.executor.worker.definitions import code_within
from meshd.apps.executor.worker.places import library_place

CODES_MAX = 256
"""Maximum number of code objects whose assignments are cached."""

_NEVER_PATCHED = ("__main__", "sys", "meshd")
"""The packages whose attributes belong to their process."""


def patched_by_function(
    namespaces: Iterable[dict[str, object]], own: Container[str]
) -> Iterator[tuple[str, str]]:
    """Yield the globals of imported libraries that are the user's functions, or mocks.

    Args:
        namespaces: The globals of the script and of its modules, which name those libraries.
    """
    values = itertools.chain.from_iterable(list(each.values()) for each in namespaces)
    libraries = {each.__name__: each for each in values if type(each) is ModuleType}
    for module, library in libraries.items():
        package = module.partition(".")[0]
        if package in own or package in _NEVER_PATCHED or sys.modules.get(module) is not library:
            continue
        for name, value in list(vars(library).items()):
            source = value.__globals__.get("__name__") if type(value) is FunctionType else ""
            is_users = source == "__main__" or str(source).partition(".")[0] in own
            if is_users or (type(value).__module__ == "unittest.mock" and package != "unittest"):
                yield module, name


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
    return [each for code in codes for each in code_within(code)]


def assigned_by_script() -> Iterator[tuple[str, str]]:
    """Yield the module and path of each imported attribute that the script assigns."""
    script = vars(sys.modules["__main__"])
    for first, *rest in itertools.chain.from_iterable(map(_attribute_targets, script_code())):
        holder = script.get(first)
        if isinstance(holder, type):
            module = holder.__module__
            rest.insert(0, holder.__qualname__)
        else:
            module = holder.__name__ if isinstance(holder, ModuleType) else "__main__"
        while rest[1:] and (place := library_place(module, rest[0])):
            if not isinstance(inner := place.read(), ModuleType):
                break
            module = inner.__name__
            del rest[0]
        if module in sys.modules and module.partition(".")[0] not in _NEVER_PATCHED:
            yield module, ".".join(rest)


@lru_cache(CODES_MAX)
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
