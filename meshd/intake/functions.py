"""Functions that people write themselves, named as `mine.py:four_nearest`.

A `UserFunction` holds the text of its file, so it travels to other processes and is compared by
content. Nothing of that text runs before `load`.
"""

from __future__ import annotations

import ast
import hashlib
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from meshd.names import did_you_mean
from protocols.errors import InputError

CODE = "bad-function"


@dataclass(frozen=True, slots=True)
class UserFunction:
    """A function of a Python file. Two are equal when name and text are, wherever the file is."""

    file: str = field(compare=False)
    name: str
    source: str = field(repr=False)

    def __str__(self) -> str:
        return f"{self.file}:{self.name}"

    @property
    def digest(self) -> str:
        return hashlib.sha256(f"{self.name}\n{self.source}".encode()).hexdigest()[:16]

    def load(self, *parameters: str) -> Callable[..., Any]:
        """Run the file anew, and return its function of these parameters.

        Raises InputError "bad-function", as do the other methods.
        """
        module = ModuleType(f"meshd_user_{self.digest}")
        module.__file__ = self.file
        sys.modules[module.__name__] = module  # dataclasses look their module up
        with self.running("while the file was loaded"):
            exec(compile(self.source, self.file, "exec", dont_inherit=True), vars(module))
        function: Callable[..., Any] | None = getattr(module, self.name, None)
        if not callable(function):
            hint = did_you_mean(self.name, functions_in(self.file, self.source))
            raise InputError(CODE, f"{self.file} has no function {self.name!r}{hint}")
        try:
            inspect.signature(function).bind(*parameters)
        except (TypeError, ValueError):
            raise self.error(f"must take ({', '.join(parameters)})") from None
        return function

    def error(self, message: str) -> InputError:
        return InputError(CODE, f"{self} {message}")

    @contextmanager
    def running(self, when: str | Callable[[], str]) -> Iterator[None]:
        """Turns whatever the user's code raises into an error with its file and line."""
        try:
            yield
        except (Exception, SystemExit) as error:
            frames = traceback.extract_tb(error.__traceback__)
            lines = [frame.lineno for frame in frames if frame.filename == self.file]
            what = f"{type(error).__name__}: {error}"
            if isinstance(error, SyntaxError) and error.filename == self.file:
                lines = [error.lineno]
                what = f"SyntaxError: {error.msg}"
            where = f"{self.file}:{lines[-1]}" if lines else self.file
            when = when if isinstance(when, str) else when()
            raise InputError(CODE, f"{where}: {what} ({when})") from error


def is_function_name(text: object) -> bool:
    """Whether a setting names a file of Python, and nothing built in."""
    return isinstance(text, str) and (text.endswith(".py") or ".py:" in text)


def split_function_name(text: str) -> tuple[str, str]:
    """The file and the function; the second is "" where it is left out."""
    file, _, name = text.rpartition(":")
    return (text, "") if text.endswith(".py") else (file, name.strip())


def functions_in(file: str, source: str) -> dict[str, tuple[str, ...]]:
    """The public functions of a file, with their parameters that have no default."""
    try:
        body = ast.parse(source, file).body
    except (SyntaxError, ValueError) as error:
        line = getattr(error, "lineno", 1)
        what = getattr(error, "msg", error)
        raise InputError(CODE, f"{file}:{line}: SyntaxError: {what}") from None
    found = {}
    for node in body:
        if isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
            names = [each.arg for each in (*node.args.posonlyargs, *node.args.args)]
            found[node.name] = tuple(names[: len(names) - len(node.args.defaults)])
    return found
