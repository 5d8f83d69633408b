"""Tells whether a user's program is a plain function, or is written for asyncio or for trio."""

import inspect
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Literal, TypeAlias, cast, get_args

from meshd.base.resident_variables import LIBRARY_VARIABLE

Library: TypeAlias = Literal["asyncio", "trio"]
Style: TypeAlias = Literal["asyncio", "trio", "plain"]

OBJECTS_MAX = 10_000
"""Maximum number of functions, classes and values that are searched for the use of a library."""

IMPORT_DEPTH_MAX = 3
"""Maximum length of a chain of imports that is followed from a program to an event loop."""

_EVENT_LOOPS = frozenset({"asyncio", "trio", "anyio"})
"""The packages whose use shows the event loop that some code needs."""


def is_async(program: object) -> bool:
    """Return whether calling a function or another object gives a coroutine."""
    while isinstance(program, partial):
        program = program.func
    forms = (program, inspect.unwrap(program), type(program).__call__) if callable(program) else ()
    return any(map(inspect.iscoroutinefunction, forms))


def style_of(program: object, arguments: Iterable[object] = ()) -> Style:
    """Return how to run a program.

    The names in its code decide, with those of the user's code that it refers to. If they show no
    library, the imports of its module decide, and then those of the libraries that it uses. In case
    of doubt the answer is trio.
    """
    if not is_async(program):
        return "plain"
    names, modules = _reached_from([*arguments, program])
    if not names & _EVENT_LOOPS:
        names = set(map(_package_of, getattr(program, "__globals__", {}).values()))
    if not names & _EVENT_LOOPS:
        names = _event_loops_behind(modules - {_module_of(program)})
    return "asyncio" if "asyncio" in names and "trio" not in names else "trio"


def resident_style(program: object, variables: Mapping[str, str]) -> Style:
    """Return how to run a resident function, whose variables may name its library.

    Raises:
        ValueError: If the variable names an unknown library, or one for a plain function.
    """
    library = variables.get(LIBRARY_VARIABLE)
    if not library:
        return style_of(program)
    if library not in get_args(Library):
        raise ValueError(f"{LIBRARY_VARIABLE} must be asyncio or trio, not {library!r}")
    if not is_async(program):
        raise ValueError(
            f"`library` is {library}, but the function is not async: "
            "define it with `async def`, or leave out `library`"
        )
    return cast(Library, library)


def is_users_code(module: str, file: str) -> bool:
    """Return whether a module is neither a part of Python or meshd, nor an installed library."""
    if module.partition(".")[0] in ("meshd", "protocols", "sim"):
        return module.startswith(("meshd.examples.", "sim.examples."))
    return not file.startswith(_library_folders())


@cache
def _library_folders() -> tuple[str, ...]:
    return ("<frozen", *map(sysconfig.get_path, ("stdlib", "purelib", "platlib")))


def _event_loops_behind(modules: set[str]) -> set[str]:
    """Return the event loops that some modules import, or else the nearest ones behind them."""
    ignored = {*sys.stdlib_module_names, "meshd", "protocols", "sim"}
    seen: set[str] = set()
    for _ in range(IMPORT_DEPTH_MAX):
        libraries = {name for name in modules - seen if name.partition(".")[0] not in ignored}
        seen |= libraries
        modules = {
            _module_of(value)
            for name in libraries
            for value in tuple(getattr(sys.modules.get(name), "__dict__", {}).values())
            # A lazy proxy may do anything when it is asked for its class.
            if type(value) in (ModuleType, FunctionType) or issubclass(type(value), type)
        }
        if found := {name.partition(".")[0].removeprefix("_") for name in modules} & _EVENT_LOOPS:
            return found
    return set()


def _reached_from(pending: list[object]) -> tuple[set[str], set[str]]:
    """Follow the user's code from some objects.

    Returns:
        The names in that code with the packages of their values, and the modules of those values.
    """
    own_package = _package_of(pending[-1])  # The program itself may be installed.
    names: set[str] = set()
    seen: dict[int, object] = {}
    while pending and len(seen) < OBJECTS_MAX:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        names.add(_package_of(value))
        module = _module_of(value)
        file = getattr(sys.modules.get(module), "__file__", None) or ""
        is_own = _package_of(value) == own_package or is_users_code(module, file)
        pending += _parts_of(value, is_own=is_own and module != "builtins")
        if is_own and isinstance(value, FunctionType):
            used = set(_names_in(value.__code__))
            names |= used
            pending += _globals_of(value, used)
    return names, set(map(_module_of, seen.values()))


def _parts_of(value: object, *, is_own: bool) -> Iterator[object]:
    match value:
        case partial():
            yield from (value.func, *value.args, *value.keywords.values())
        case MethodType():
            yield from (value.__func__, value.__self__)
        case staticmethod() | classmethod():
            yield value.__func__
        case FunctionType():
            yield from value.__defaults__ or ()
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # The variable has no value yet.
                    yield cell.cell_contents
        case type() if is_own:
            yield from (*vars(value).values(), *value.__bases__)
        case _ if is_own and not isinstance(value, ModuleType):
            yield from (type(value), *getattr(value, "__dict__", {}).values())


def _globals_of(function: FunctionType, used: set[str]) -> Iterator[object]:
    """Yield the globals that a function names, and what it may take from those that are modules."""
    for name in sorted(used & function.__globals__.keys()):
        yield (value := function.__globals__[name])
        if isinstance(value, ModuleType):
            yield from (vars(value)[member] for member in sorted(used & vars(value).keys()))


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _module_of(value: object) -> str:
    if isinstance(value, ModuleType):
        return value.__name__
    if isinstance(value, FunctionType):  # A decorator copies `__module__` from what it wraps.
        return str(value.__globals__.get("__name__"))
    is_named = isinstance(value, type) or inspect.isroutine(value)
    return str(getattr(value if is_named else type(value), "__module__", ""))


def _package_of(value: object) -> str:
    return _module_of(value).partition(".")[0].removeprefix("_")  # `_asyncio` is its part in C.
