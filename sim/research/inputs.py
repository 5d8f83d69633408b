"""Loads the functions that users give to a study."""

from collections.abc import Callable, Iterator
from typing import Any

from meshd.host.adapters.user_files import read_user_function


def load_function(reference: str, *parameters: str) -> Callable[..., Any]:
    """Load a user's function from a reference such as `mine.py:name` and return a wrapper for it.

    The wrapper converts the function's exceptions to InputError "bad-function". If the function
    returns an iterator, the wrapper reads it into a list, so that errors in a generator are
    converted too.

    Args:
        parameters: The names of the parameters that the function is called with.
    """
    own = read_user_function(reference)
    function = own.load(*parameters)

    def call(*arguments: Any) -> Any:
        with own.running(f"in {own.name}"):
            result = function(*arguments)
            return list(result) if isinstance(result, Iterator) else result

    return call
