"""Calls a blocking function, such as a method of the client, from a trio test."""

from collections.abc import Callable
from typing import Any

import trio


async def call(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    return await trio.to_thread.run_sync(lambda: function(*arguments, **keywords))
