"""A planner with one fixed path, so that tests of namespaces and programs load no orbits.

`python -m tests.emulator.straight_sky COMMAND` runs a command in London, interactively if the word
`interactive` follows, and exits as the command did.
"""

import sys
from collections.abc import Iterable
from typing import Any

from protocols.errors import NotFound
from protocols.types import MILLISECOND
from sim.emulator.programs import Program
from sim.emulator.schedule import Hop, Route
from sim.emulator.session import SessionResult, run_session

RELAY, LONDON, SYDNEY, SAO_PAULO = range(4)
LINK_DELAY_MS = 5


class StraightSky:
    """Joins any two stations through one satellite."""

    names = ("RELAY 1 (A)", "London", "Sydney", "São Paulo")
    stations = range(1, 4)
    traces = ()
    sky = None
    rate_bps = 1e7

    def index_of(self, name: str) -> int:
        raise NotFound("unknown-site", name)

    def routes(
        self, pairs: Iterable[tuple[int, int]], begin: int, finish: int, followed: object = None
    ) -> list[Route]:
        return [Route(a, b, begin, finish, self._hops(a, b)) for a, b in pairs]

    def _hops(self, a: int, b: int) -> tuple[Hop, ...]:
        links = [link for link in ((a, RELAY), (RELAY, b)) if link[0] != link[1]]
        return tuple(
            Hop(link, link[1], LINK_DELAY_MS * MILLISECOND, self.rate_bps) for link in links
        )


def run(*programs: Program, planner: Any = None, **options: Any) -> tuple[SessionResult, list[str]]:
    """Return the result of a session, and the output of each program."""
    outputs = [bytearray() for _ in programs]
    result = run_session(
        programs,
        planner or StraightSky(),  # type: ignore[arg-type]
        on_output=lambda index, data: outputs[index].extend(data),
        **options,
    )
    return result, [each.decode() for each in outputs]


if __name__ == "__main__":
    ended, (output,) = run(Program(LONDON, sys.argv[1], interactive="interactive" in sys.argv))
    sys.stdout.write(output)
    sys.exit(130 if ended.interrupt else ended.exits[0].exit_code)
