"""Runs a demo so that Ctrl-C stops its daemons in an orderly way."""

import signal
from collections.abc import Awaitable, Callable

import trio


def run_interruptibly[*Arguments, Result](
    main: Callable[[*Arguments], Awaitable[Result]], *arguments: *Arguments
) -> Result:
    """Run an async function like `trio.run`, but cancel it on SIGINT. A second SIGINT kills.

    By default, `KeyboardInterrupt` is raised in whatever code happens to run. A finalizer swallows
    it, so the demo goes on, and a task of py-libp2p may be left with a connection half closed.

    Raises:
        KeyboardInterrupt: After `main` has been cancelled and has cleaned up.
    """

    async def supervise() -> Result:
        token = trio.lowlevel.current_trio_token()

        def interrupt(*_: object) -> None:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            token.run_sync_soon(scope.cancel)

        with trio.CancelScope() as scope:
            previous = signal.signal(signal.SIGINT, interrupt)
            try:
                return await main(*arguments)
            finally:
                signal.signal(signal.SIGINT, previous)
        raise KeyboardInterrupt

    return trio.run(supervise)
