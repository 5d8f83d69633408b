"""Signs an operator's statements for a simulated mesh, and reads certificates' serials."""

from protocols.certificate import decode_certificate
from protocols.record import Body, Record, Statement, sign
from protocols.types import HOUR
from sim.engine.host import Host
from sim.engine.identity import signer_of
from sim.world import World
from sim.world_options import WorldOptions

DAY = 24 * HOUR
"""One day, in nanoseconds."""

ONE = WorldOptions(operators=1, commit_ns=2_000_000)
"""Options for a world with one operator, in which a commit takes 2 ms."""


def operator_says(world: World, body: Body, sequence: int = 1) -> Record:
    operator = world.authorities.ids[0]
    key = signer_of("modelled", world.seed, "operator-0", operator)
    return sign(Statement(operator, sequence, world.now, 1_000 * DAY, body), key)


def serial_of(host: Host) -> int:
    shown = host.config.trust.certificate
    assert shown is not None
    return decode_certificate(shown).serial
