"""The records with which a caller describes the variables of its modules to a worker."""

from collections.abc import Collection
from typing import Any, NamedTuple, NoReturn, Protocol, TypeAlias

RECHECKED_BYTES_MAX = 1 << 20
"""Maximum size of a value that is compared again when a further module is imported."""

Key: TypeAlias = tuple[str, str] | int
"""The module and the path of a variable, or the number of a mutable object."""

Manifest: TypeAlias = dict[Key, tuple[Any, ...]]
"""The fields of a `ManifestEntry` for each variable of a module, and each object in them."""

SentValue: TypeAlias = tuple[bytes | str, bytes, bool]
"""A pickle or the reason why there is none, a pickle of the shape, and whether it is a cache.

An object that has a shape travels as its contents. A worker refills a cache that cannot be sent.
"""


class ManifestEntry(NamedTuple):
    """The caller's description of one variable or object."""

    name: str
    """The name of the variable, or of the first one that holds the object."""
    mark: bytes
    """The fingerprint, or b"" for a variable that a worker need not compare."""
    root: str = ""
    """The caller's folder from which the variable's module was imported."""
    links: tuple[tuple[int, int], ...] = ()
    """The position and the number of each shared object in the value."""
    expanded: tuple[int, ...] = ()
    modules: tuple[str, ...] = ()
    """The own modules that a worker must import before it compares the value."""
    is_rechecked: bool = False
    """Whether the value is mutable and at most `RECHECKED_BYTES_MAX` large."""
    shape: bytes = b""
    """The fingerprint of an object's shape, if it has one."""
    is_held: bool = False
    """Whether a library has the object as a global too."""
    home: tuple[str, ...] = ()
    """The module and name of an object that is a library's own, and therefore never copied."""


class Reference(NamedTuple):
    """Stands in a pickle for a shared object, or for a part that belongs to its process."""

    number: int | None
    position: int = 0
    description: str = ""
    entry: int = 0
    fallback: bytes | str = ""
    """A pickle for a worker that has no such part itself, or the message of an `UnsentValue`."""


class Caller(Protocol):
    """The source of the caller's variables."""

    def manifests(self, modules: list[str]) -> dict[str, Manifest]:
        """Return the manifests of some modules."""

    def changed(self, keys: list[Key]) -> Collection[Key]:
        """Return those of the keys whose values a fresh import on the caller's machine lacks."""

    def values(self, keys: list[Key]) -> dict[Key, SentValue]:
        """Return some values."""


class SnapshotOutline(NamedTuple):
    """The facts about the caller's modules that a worker needs before it imports any."""

    imported: Collection[str] = ()
    """The own modules that the caller has imported."""
    libraries: Collection[str] = ()
    """The other modules in which the caller may have replaced attributes."""
    own: Collection[str] = ()
    """The top-level names of the caller's own modules."""
    folders: tuple[str, ...] = ()
    """The caller's folders that `working_folders` returns."""
    is_final: bool = True
    """Whether no later outline follows, as one does after an initializer."""
    is_same_machine: bool = False
    """Whether the worker has the caller's machine and packages."""


class UnsentValue:
    """Stands for a value that could not be sent, and raises an error when it is used."""

    def __init__(self, message: str) -> None:
        vars(self)["_message"] = message

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise RuntimeError(vars(self)["_message"])

    __getattr__ = __setattr__ = __call__ = __bool__ = __len__ = __iter__ = __contains__ = _refuse
    __getitem__ = __setitem__ = __enter__ = __exit__ = __eq__ = __hash__ = __repr__ = _refuse
    __reduce_ex__ = __index__ = __add__ = __radd__ = __mul__ = __rmul__ = __next__ = _refuse


def unsent_message(name: str, reason: str) -> str:
    """Return the message for the use of a variable that differs, and cannot be sent."""
    return (
        f"{name} has another value in your program than after a fresh import, and it cannot be "
        f"sent to a worker ({reason}); assign it in an initializer, or in the function of a job"
    )
