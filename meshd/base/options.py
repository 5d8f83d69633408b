"""Options and arguments as plain records, from which commands and tables' keys are derived."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


@dataclass(kw_only=True, eq=False)
class Argument:
    """A positional argument. It is the second item of a parameter's `Annotated`."""

    help: str
    metavar: str | None = None
    min: float | None = None
    max: float | None = None
    parser: Callable[[str], Any] | None = None
    autocompletion: Callable[[Any], list[str]] | None = None


class Option(Argument):
    """An option. Without `names`, it is named after its parameter."""

    def __init__(
        self,
        *names: str,
        sets: str = "",
        read: Callable[[Any], Any] = lambda value: value,
        affects: tuple[str, ...] = (),
        argument: str = "",
        key_type: Any = None,
        **fields: Any,
    ) -> None:
        own = {key: fields.pop(key) for key in Argument.__dataclass_fields__ if key in fields}
        super().__init__(**own)
        self.names = names
        self.sets = sets
        """The dotted key of a job that gets the option's value, or "" if there is none."""
        self.read = read
        """Converts the option's value to that of its key, or raises an `InputError`."""
        self.affects = affects
        """Further keys that follow from the option, and so go by its name in errors."""
        self.argument = argument or sets.rpartition(".")[2]
        """The name of the option in a Python call, if it differs from its key in a project."""
        self.key_type = key_type
        """The type of its key in a project, if that does not follow from the option's own."""
        self.extra = fields
        """Further arguments for the parser's library, such as `envvar`."""
