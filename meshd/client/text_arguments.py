"""Makes sure that the text which a program passes to the client reaches the daemon as that text.

Without this, JSON would turn bytes into Base64, and a query would get their `repr`.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from typing import Any

from protocols.errors import InputError

_DATA = (
    *("self", "body", "content", "state", "stdin", "frames"),
    *("initializer", "initargs", "metrics", "warn"),
)
"""The parameters that take binary data or arbitrary objects."""

_JOB_KEYS = ("entrypoint", "env", "files", "image")
"""The parameters that are checked later, as the keys of a job."""

_PATHS = ("folder", "home", "job", "out", "project")
"""The parameters that take a local path, which need not be valid UTF-8."""

_ERROR_CODES = {
    "__init__": "bad-config",
    "executor": "bad-job-file",
    "files": "bad-file-name",
    "publish": "bad-file-name",
    "unpublish": "bad-file-name",
}
"""The error code of each method that does not refuse invalid text with "bad-request"."""

_Binary = bytes | bytearray | memoryview


def as_text(value: str | _Binary, subject: str, code: str = "bad-request") -> str:
    """Return a string, or decode bytes. Raise an `InputError` unless the text is valid UTF-8."""
    try:
        return (value.encode() if isinstance(value, str) else bytes(value)).decode()
    except (UnicodeDecodeError, UnicodeEncodeError) as error:
        message = f"{subject} is not valid UTF-8 at position {error.start + 1}; convert it to UTF-8"
        raise InputError(code, message) from None


def checks_text[T](calls: type[T]) -> type[T]:
    """Pass the text arguments of a class's constructor and public methods through `as_text`."""
    for name, member in list(vars(calls).items()):
        if inspect.isfunction(member) and (name == "__init__" or not name.startswith("_")):
            setattr(calls, name, _with_checked_text(member))
    return calls


def _with_checked_text[T](method: Callable[..., T]) -> Callable[..., T]:
    names = list(inspect.signature(method).parameters)
    code = _ERROR_CODES.get(method.__name__, "bad-request")

    @wraps(method)
    def checked(*arguments: Any, **options: Any) -> T:
        named = zip(names, arguments, strict=False)
        return method(
            *(_checked(name, value, code) for name, value in named),
            *arguments[len(names) :],  # Python refuses these with its usual `TypeError`.
            **{name: _checked(name, value, code) for name, value in options.items()},
        )

    return checked


def _checked(name: str, value: object, code: str) -> object:
    """Return an argument with each text in it as a valid string."""
    if name in _PATHS and isinstance(value, _Binary):
        raise InputError(code, f"{name!r} takes a path, not bytes: decode them with os.fsdecode")
    if name == "metrics" and isinstance(value, Mapping):  # Only their names are text.
        return {_checked("name", key, code): number for key, number in value.items()}
    if name in _DATA or name in _JOB_KEYS or name in _PATHS:
        return value
    if isinstance(value, str | _Binary):
        return as_text(value, f"the argument {name!r}", code)
    if isinstance(value, Mapping):
        return {key: _checked(name, item, code) for key, item in value.items()}
    if isinstance(value, Iterable):
        return [_checked(name, item, code) for item in value]
    return value
