"""Narrows a large project down to the modules that some code can import.

Under pytest, a process has imported a whole test suite, of which a call uses a few modules.
"""

import re
import sys
import traceback
from collections.abc import Callable, Collection, Iterable
from types import FunctionType, ModuleType

from meshd.apps.executor.library_patches import script_code

SMALL_PROJECT_MODULES = 100
"""Number of imported modules up to which all of them count as reachable."""

_IMPORT = re.compile(rb"(?:from +[\w.]+ +)?import\b *(?:\([^)]*\)|.*)|[\"'][\w.]+[\"':]")
"""An import statement, or a name in quotes."""

_DYNAMIC_IMPORT = re.compile(rb"import_module|__import__|iter_modules|walk_packages")
"""A call with which a module may import any other of its package."""


def reachable(
    imported: Collection[str], words: Callable[[], set[str]], source_of: Callable[[str], bytes]
) -> list[str]:
    """Return the modules that code with some words names, and those that they name in turn."""
    if len(imported) <= SMALL_PROJECT_MODULES:
        return list(imported)
    waiting = {name: frozenset(name.split(".")) for name in imported}
    named = words()
    found = [name for name, parts in waiting.items() if parts <= named]
    for name in found:  # The list grows.
        if (parts := waiting.pop(name, None)) is not None:
            source = source_of(name)
            named = words_in(_IMPORT.findall(source)) | parts
            if _DYNAMIC_IMPORT.search(source):
                package = name if "__path__" in vars(sys.modules[name]) else name.rpartition(".")[0]
                found += (other for other in waiting if other.startswith(f"{package}."))
            found += (other for other, each in waiting.items() if each <= named)
    return [name for name in imported if name not in waiting]


def words_in(texts: Iterable[bytes]) -> set[str]:
    """Return the identifiers in some texts or pickles."""
    return {word.decode() for word in set(re.findall(rb"[A-Za-z_]\w*", b" ".join(texts)))}


def words_of_running_code() -> set[str]:
    """Return the names that the script uses, and those of the modules on any thread's stack."""
    frames = (x for top in sys._current_frames().values() for x, _ in traceback.walk_stack(top))
    names = [frame.f_globals.get("__name__") for frame in frames]
    names += (name for code in script_code() for name in code.co_names)
    for value in list(vars(sys.modules["__main__"]).values()):
        if type(value) is ModuleType:
            names.append(value.__name__)
        else:
            is_definition = type(value) is FunctionType or issubclass(type(value), type)
            names.append((value if is_definition else type(value)).__module__)
    return {part for name in names for part in str(name).split(".")}
