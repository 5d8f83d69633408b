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

    def __init__(self, *names: str, **fields: Any) -> None:
        own = {key: fields.pop(key) for key in Argument.__dataclass_fields__ if key in fields}
        super().__init__(**own)
        self.names = names
        self.extra = fields
        """Further arguments for the parser's library, such as `envvar`."""
