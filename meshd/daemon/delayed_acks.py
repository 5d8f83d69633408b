"""Delays the acknowledgements of control packets, so that they can share a write with a reply.

This is TCP's delayed acknowledgement (RFC 1122, section 4.2.3.2). Most control packets are answered
within a few milliseconds. An acknowledgement that is sent alone costs its sender a system call and
wakes its receiver, which takes more CPU time than handling the packet does.
"""

import protocols
from meshd.core import Effect, FrameReceived, Persist, SendFrame
from protocols.forward import Accepted, Packet
from protocols.priority import Priority
from protocols.types import MILLISECOND, Duration, Instant, LinkId, PacketId

ACK_DELAY_NS = 20 * MILLISECOND
"""Longest delay of an acknowledgement, in mission time.

It is well below `local_health.PROMPT_NS`, from which a neighbour counts an answer as late.
"""

DELAYED_ACKS_MAX = 8
"""Maximum number of delayed acknowledgements on one link. The next is sent at once, with them."""

_SMALL_BYTES = 4_096
"""Size of the largest frame whose acknowledgement is delayed, so that no send window fills up."""

_ACK_HEAD = protocols.LINK.encode(Accepted(PacketId("?"), 0)).partition(b"\xa1?")[0]
"""The bytes with which every encoded `Accepted` begins: the array's header and the tag."""


class DelayedAcks:
    """The acknowledgements that wait for the next frame on their link, or for their deadline.

    Bulk packets are acknowledged at once, because their send window follows the delay of their
    acknowledgements. Interactive packets are acknowledged at once too.

    Args:
        delay_ns: The longest delay. With 0, nothing is delayed.
    """

    def __init__(self, delay_ns: Duration) -> None:
        self._delay_ns = delay_ns
        self._held: dict[LinkId, tuple[Instant, list[bytes]]] = {}
        """The deadline and the frames of each link, earliest deadline first."""

    def hold(self, received: FrameReceived, effects: list[Effect], now: Instant) -> list[Effect]:
        """Return the effects of a frame, without its acknowledgement if that can be delayed."""
        if not self._delay_ns or len(received.frame) > _SMALL_BYTES:
            return effects
        for index, effect in enumerate(effects):
            if isinstance(effect, Persist):  # what follows must wait for the commit
                break
            if isinstance(effect, SendFrame) and effect.frame.startswith(_ACK_HEAD):
                if any(map(_is_data, effects)) or not _is_control_packet(received.frame):
                    break
                _, frames = self._held.setdefault(effect.link, (now + self._delay_ns, []))
                if len(frames) >= DELAYED_ACKS_MAX:
                    break
                frames.append(effect.frame)
                return effects[:index] + effects[index + 1 :]
        return effects

    def take(self, link: LinkId) -> list[bytes]:
        """Remove and return the delayed frames of a link, oldest first."""
        return self._held.pop(link)[1] if link in self._held else []

    def due(self, now: Instant) -> list[LinkId]:
        """Return the links whose acknowledgements can wait no longer."""
        return [link for link, (deadline, _) in self._held.items() if deadline <= now]

    def next_deadline(self) -> Instant | None:
        """Return the earliest time at which a link is due, or None if nothing is delayed."""
        return next(iter(self._held.values()))[0] if self._held else None


def _is_data(effect: Effect) -> bool:
    """Return whether an effect sends other than control, so that a relay need not decode again."""
    return type(effect) is SendFrame and effect.priority is not Priority.CONTROL


def _is_control_packet(frame: bytes) -> bool:
    message = protocols.LINK.decode(frame)
    return isinstance(message, Packet) and message.priority is Priority.CONTROL
