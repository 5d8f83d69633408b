"""Loads users' Python functions and classes, which settings refer to as in `mine.py:greedy`.

A `UserFunction` holds the source text of its file, so it can be sent to other processes and
compared by content. None of the user's code runs until `load`, `load_factory` or `is_class` is
used. Call that code inside `UserFunction.running`, which reports its exceptions, keeps its output
off standard output, and warns of a rule that keeps state in its module.
"""

import ast
import hashlib
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from random import Random
from types import ModuleType
from typing import Any, Literal, TypeGuard

from meshd.base.distribution import OPTIONAL_MODULES, missing_part
from meshd.base.escaping import for_terminal
from meshd.base.intake.module_state import ModuleState
from meshd.base.names import did_you_mean
from meshd.base.python_version import signature_of
from protocols.errors import InputError

CODE = "bad-function"
"""The error code for any problem with a user-written function."""

_IN_USER_CODE = ContextVar("in_user_code", default=False)
"""Whether the current thread or task is inside `output_to_stderr`."""

_USE_A_CLASS = (
    "To keep state on each node or draw random numbers, write the rule as a class that sets "
    "attributes of self in __init__(self, rng)"
)
"""The advice in each message about a rule's state."""

_STATES: dict[UserFunction, ModuleState] = {}
"""The state of the module in which each routing or placement rule was last loaded."""

_CHANGED: dict[UserFunction, str] = {}
"""The variables that each rule was seen to change in its module, of which the user was warned."""

_WARNED: set[tuple[UserFunction, str]] = set()
"""The subjects of the warnings that have been printed about each function."""

CallableKind = Literal["function", "class", "helper class"]
"""The kind of callable that a name stands for. A helper class cannot be constructed as a rule."""

_KINDS: dict[UserFunction, CallableKind] = {}
"""The kind of each callable whose file has been executed, so that asking executes nothing more."""


@dataclass(frozen=True, slots=True)
class UserFunction:
    """A function or class in a user's Python file, together with the source text of that file.

    Two instances are equal if their names and source texts are equal, whatever their paths.
    """

    file: str = field(compare=False)
    name: str
    source: str = field(repr=False)

    def __str__(self) -> str:
        return f"{self.file}:{self.name}"

    @property
    def digest(self) -> str:
        """A 16-digit hexadecimal hash of the function's name and the file's source text."""
        return hashlib.sha256(f"{self.name}\n{self.source}".encode()).hexdigest()[:16]

    @property
    def is_class(self) -> bool:
        """Whether the name is that of a class with `__call__`. This may execute the file once."""
        return self._kind() != "function"

    @property
    def is_helper_class(self) -> bool:
        """Whether this is a class whose constructor needs other arguments than `rng`."""
        return self._kind() == "helper class"

    def load(self, *parameters: str) -> Callable[..., Any]:
        """Execute the file in a new module, and return the function.

        Args:
            *parameters: The names of the positional arguments that the function must accept.

        Raises:
            InputError: "bad-function" if the file raises an exception, or if the function is
                missing or has the wrong signature.
        """
        function = self._execute()
        if not _accepts(function, *parameters):
            only_rules = ": only a routing or placement rule may be a class"
            reason = only_rules if _is_rule_class(function) else ""
            raise self.error(f"must take ({', '.join(parameters)}){reason}")
        return function

    def load_factory(self, *parameters: str) -> Callable[[Random], Any]:
        """Execute the file in a new module, and return a function that makes one node's rule.

        The factory takes the node's random generator. For a class it returns a new instance, whose
        constructor gets the generator if it requires an argument or has one named `rng`. For a
        plain function it returns that function. From now on, `running` prints one warning if the
        rule changes a variable of its module or an attribute of a class.

        Args:
            *parameters: The names of the positional arguments that the rule must accept.

        Raises:
            InputError: "bad-function" as for `load`. The factory raises it too, if the constructor
                fails or the instance has the wrong signature.
        """
        found = self._execute()
        self._watch_module()
        listed = ", ".join(parameters)
        if not _is_rule_class(found):
            if _accepts(found, *parameters):
                return lambda rng: found
            method = f"needs a method __call__(self, {listed})"
            raise self.error(method if isinstance(found, type) else f"must take ({listed})")

        def make(rng: Random) -> Any:
            rule = self._construct(found, rng)
            if not _accepts(rule, *parameters):
                raise self.error(f"needs a method __call__(self, {listed})")
            return rule

        return make

    @property
    def _module_name(self) -> str:
        return f"meshd_user_{self.digest}"

    def _watch_module(self) -> None:
        _STATES[self] = ModuleState(sys.modules[self._module_name])

    def _kind(self) -> CallableKind:
        if self not in _KINDS:
            self._execute()
        return _KINDS[self]

    def _execute(self) -> Callable[..., Any]:
        """Execute the file in a new module, and return the callable that has this name."""
        module = ModuleType(self._module_name)
        module.__file__ = self.file
        sys.modules[module.__name__] = module  # `dataclass` looks up the defining module here
        with self.running("while the file was loaded"):
            exec(compile(self.source, self.file, "exec", dont_inherit=True), vars(module))
        function: Callable[..., Any] | None = getattr(module, self.name, None)
        if not callable(function):
            hint = did_you_mean(self.name, functions_in(self.file, self.source))
            raise InputError(CODE, f"{self.file} has no function {self.name!r}{hint}")
        _KINDS[self] = kind_of(function)
        return function

    def _construct(self, kind: type, rng: Random) -> Any:
        with self.running("while an instance was made"):
            if "rng" in signature_of(kind).parameters and _accepts(kind, rng=rng):
                return kind(rng=rng)
            if _accepts(kind):
                return kind()
            if _accepts(kind, rng):
                return kind(rng)
        raise self.error("needs a constructor __init__(self, rng), or one without parameters")

    def error(self, message: str) -> InputError:
        """Return a "bad-function" error whose message starts with this function's file and name."""
        return InputError(CODE, f"{self} {message}")

    def unrepeatable(self, what: str) -> InputError:
        """Return the error for a rule that gave two answers to one question, with the likely cause.

        Args:
            what: The start of the message, such as "chose another node".
        """
        if self.is_class:
            rule = (
                "a class must depend only on its calls and its rng, not on time or other randomness"
            )
            return self.error(f"{what} when asked again: {rule}")
        rule = "it must depend only on its arguments, not on randomness, time or earlier calls"
        cause = f", but it keeps state in {_CHANGED[self]}" if self in _CHANGED else ""
        return self.error(f"{what} when asked again: {rule}{cause}. {_USE_A_CLASS}")

    def warn_once(self, subject: str, message: str) -> None:
        """Print a warning that starts with this function's name, once for each `subject`."""
        if (self, subject) not in _WARNED:
            _WARNED.add((self, subject))
            sys.stderr.write(for_terminal(f"warning: {self} {message}") + "\n")

    def _warn_of_state(self) -> None:
        """Print a warning the first time that the rule is seen to have changed its module."""
        state = _STATES.get(self)
        if state and self not in _CHANGED and state.is_due() and (names := state.changed()):
            _CHANGED[self] = ", ".join(names)
            warning = (
                f"warning: {self} keeps state in its module: {_CHANGED[self]}. Simulated nodes may "
                f"share it, but daemons never do, so only a cache is safe there. {_USE_A_CLASS}."
            )
            sys.stderr.write(for_terminal(warning) + "\n")

    @contextmanager
    def running(self, when: str | Callable[[], str]) -> Iterator[None]:
        """Convert any exception from user code into an `InputError` that gives the file and line.

        Whatever the code prints goes to standard error, so that it cannot break `--json`.

        Args:
            when: A description of what was being done, for the error message, or a function that
                returns such a description.
        """
        try:
            with output_to_stderr():
                yield
            self._warn_of_state()
        except (Exception, SystemExit) as error:
            if isinstance(error, ModuleNotFoundError) and error.name in OPTIONAL_MODULES:
                raise missing_part(str(self), error.name) from None
            frames = traceback.extract_tb(error.__traceback__)
            lines = [frame.lineno for frame in frames if frame.filename == self.file]
            what = f"{type(error).__name__}: {error}"
            if isinstance(error, SyntaxError) and error.filename == self.file:
                lines = [error.lineno]
                what = f"SyntaxError: {error.msg}"
            where = f"{self.file}:{lines[-1]}" if lines else self.file
            when = when if isinstance(when, str) else when()
            raise InputError(CODE, f"{where}: {what} ({when})") from error


def kind_of(found: object) -> CallableKind:
    """Return whether a callable is used as it is, or is a class that nodes can construct."""
    if not _is_rule_class(found):
        return "function"
    return "class" if _accepts(found) or _accepts(found, rng=None) else "helper class"


def _is_rule_class(found: object) -> TypeGuard[type]:
    """Return whether `found` is a class whose instances can be called."""
    return isinstance(found, type) and any("__call__" in vars(base) for base in found.__mro__)


def _accepts(function: Callable[..., Any], *arguments: object, **keywords: object) -> bool:
    try:
        signature_of(function).bind(*arguments, **keywords)
    except TypeError, ValueError:
        return False
    return True


@contextmanager
def output_to_stderr() -> Iterator[None]:
    """Send what the current thread or task writes to `sys.stdout` to standard error instead.

    `contextlib.redirect_stdout` would also divert other threads, and a daemon runs link policies in
    a worker thread while its main thread prints.
    """
    if sys.stdout is not None and not isinstance(sys.stdout, _DivertibleOutput):
        sys.stdout = _DivertibleOutput(sys.stdout)
    token = _IN_USER_CODE.set(True)
    try:
        yield
    finally:
        _IN_USER_CODE.reset(token)


class _DivertibleOutput:
    """A proxy for standard output that stands for standard error inside `output_to_stderr`."""

    def __init__(self, stdout: object) -> None:
        self._stdout = stdout

    def __getattr__(self, name: str) -> Any:
        return getattr(sys.stderr if _IN_USER_CODE.get() else self._stdout, name)


def is_function_name(text: object) -> bool:
    """Return whether a setting refers to a user's Python file rather than a built-in choice."""
    return isinstance(text, str) and (text.endswith(".py") or ".py:" in text)


def split_function_name(text: str) -> tuple[str, str]:
    """Split `FILE.py:FUNCTION` into the file and the function name, which is "" if omitted."""
    file, _, name = text.rpartition(":")
    return (text, "") if text.endswith(".py") else (file, name.strip())


def functions_in(file: str, source: str) -> dict[str, tuple[str, ...]]:
    """Map each public top-level function in Python source to its required positional parameters.

    A class that defines `__call__`, or inherits it within the file, counts as a function with the
    parameters of that method. The source is parsed but not executed.

    Raises:
        InputError: "bad-function" if the source has a syntax error.
    """
    try:
        body = ast.parse(source, file).body
    except (SyntaxError, ValueError) as error:
        line = getattr(error, "lineno", 1)
        what = getattr(error, "msg", error)
        raise InputError(CODE, f"{file}:{line}: SyntaxError: {what}") from None
    found: dict[str, tuple[str, ...]] = {}
    for node in body:
        if isinstance(node, ast.FunctionDef):
            found[node.name] = _required_parameters(node)
        elif isinstance(node, ast.ClassDef):
            methods = [each for each in node.body if isinstance(each, ast.FunctionDef)]
            calls = [_required_parameters(each)[1:] for each in methods if each.name == "__call__"]
            calls += [found[base] for base in map(ast.unparse, node.bases) if base in found]
            if calls:
                found[node.name] = calls[0]
    return {name: parameters for name, parameters in found.items() if not name.startswith("_")}


def _required_parameters(node: ast.FunctionDef) -> tuple[str, ...]:
    names = [each.arg for each in (*node.args.posonlyargs, *node.args.args)]
    return tuple(names[: len(names) - len(node.args.defaults)])
