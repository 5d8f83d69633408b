"""Compresses single payloads for slow routes with Zstandard, and expands those that arrive.

A relay sees the length of a payload, and a compressed length depends on the content, as in CRIME
and BREACH. Each payload is therefore a frame of its own, and only listed messages are compressed.
"""

from compression import zstd
from dataclasses import dataclass, replace
from typing import Any

from meshd.base.resident_variables import SECRETS_VARIABLE
from meshd.cluster.directory import Directory, LatticeDirectory
from meshd.core import Effect, PayloadArrived, PayloadOffered
from meshd.core.packs import repeats_pattern
from meshd.core.refusals import refusal
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import THIN_BPS, RouteRates
from protocols.blob import BLOB_PORT, Chunk
from protocols.bounds import PAYLOAD_BYTES_MAX, PUSHED_BYTES_MAX
from protocols.codecs import BLOB, FILE, JOB, LETTER, RESIDENT, STANDING, Codec
from protocols.errors import ProtocolError
from protocols.features import V12
from protocols.files import FILE_PORT, CopyOutputs, FileChanges, KeepCopies
from protocols.job import Finished, InputsReady, LogOutput, Offer
from protocols.letter import Letter
from protocols.pack import PACKED_BPS_MAX
from protocols.resident import RESIDENT_PORT, ResidentOrder
from protocols.runs import RunsReport
from protocols.standing import ORDER_PORT, StandingOrder
from protocols.types import MILLISECOND, Instant, NodeId

CODECS: dict[str, Codec[Any]] = {
    "letter": LETTER,
    "job": JOB,
    BLOB_PORT: BLOB,
    FILE_PORT: FILE,
    ORDER_PORT: STANDING,
    RESIDENT_PORT: RESIDENT,
}
"""The ports whose payloads may be compressed. Release 0.12.0 expands those of no other port."""

MAGIC = b"\x28\xb5\x2f\xfd"
"""The start of a Zstandard frame, with which no msgpack array begins."""

PLAIN_BYTES_MIN = 256
"""Size of the smallest payload that is compressed."""

SAVED_BYTES_MIN = 128
"""Smallest saving that counts beside a packet's header and acknowledgement."""

SEARCHED_BYTES_MIN = 4_096
"""Size from which the rate of a message's route is looked up in a mesh without a thin link."""

SENDING_NS_MIN = 2 * MILLISECOND
"""Shortest transmission that is worth an attempt, which takes about 50 µs even if it fails."""


def may_compress(message: object) -> bool:
    """Return whether a message is of a kind whose compressed length may be shown to relays."""
    match message:
        case Letter() | LogOutput() | RunsReport() | InputsReady():
            return True
        case FileChanges() | CopyOutputs() | KeepCopies():  # Every user may list published files.
            return True
        case Chunk():
            return len(message.data) == message.size <= PUSHED_BYTES_MAX
        case Offer():  # Any variable may be a secret, and a turn has the requests of other users.
            return not (message.is_turn or (message.options and message.options.env))
        case Finished():
            return message.turn is None and message.turn_fault is None
        case StandingOrder():
            return not message.spec.env
        case ResidentOrder(spec=spec) if spec is not None:
            return SECRETS_VARIABLE not in (spec.env or {})
    return False


def expanded(port: str, payload: bytes, bytes_max: int = PAYLOAD_BYTES_MAX) -> bytes:
    """Return a payload as its sender wrote it, whether or not it is compressed.

    Raises:
        ProtocolError: "bad-message" unless a compressed one is one sound frame within `bytes_max`.
    """
    if port not in CODECS or not payload.startswith(MAGIC):
        return payload
    window_log_max = zstd.DecompressionParameter.window_log_max
    decompressor = zstd.ZstdDecompressor(options={window_log_max: PAYLOAD_BYTES_MAX.bit_length()})
    try:
        plain = decompressor.decompress(payload, bytes_max + 1)
    except zstd.ZstdError as error:
        raise ProtocolError("bad-message", f"a compressed payload is invalid: {error}") from None
    if len(plain) > bytes_max:
        raise ProtocolError("bad-message", f"a compressed payload exceeds {bytes_max} bytes")
    if not decompressor.eof or decompressor.unused_data:
        raise ProtocolError("bad-message", "a compressed payload is not exactly one frame")
    return plain


@dataclass(slots=True)
class PayloadCompressor:
    """Compresses a node's outgoing payloads where that pays, and expands its incoming ones."""

    directory: Directory
    rates: RouteRates
    is_enabled: bool = True
    """Whether outgoing payloads may be compressed. Incoming ones are always expanded."""
    has_modelled_data: bool = False
    """Whether the node is simulated, so that a repeated pattern stands for incompressible data."""
    saved_sent_bytes: int = 0
    """Bytes by which the payloads that this node has sent since its start have shrunk."""
    saved_received_bytes: int = 0
    """The same for the payloads that it has received."""

    def compress(self, offer: PayloadOffered, now: Instant) -> PayloadOffered:
        """Return an offer with its payload compressed, if that is safe and saves a tenth of it."""
        size = len(offer.payload)
        if offer.port not in CODECS or not PLAIN_BYTES_MIN <= size <= PAYLOAD_BYTES_MAX:
            return offer
        if offer.port == BLOB_PORT and size > 2 * PUSHED_BYTES_MAX:  # It is a piece of a blob.
            return offer
        rate_bps = self.slow_rate_bps(offer.destination, now, searches=size >= SEARCHED_BYTES_MIN)
        if rate_bps is None or transmission_ns(size, rate_bps) < SENDING_NS_MIN:
            return offer
        if not self._allows(offer):
            return offer
        payload = zstd.compress(offer.payload, level=6 if rate_bps < THIN_BPS else 3)
        if size - len(payload) < max(SAVED_BYTES_MIN, size // 10):
            return offer
        self.saved_sent_bytes += size - len(payload)
        return replace(offer, payload=payload)

    def slow_rate_bps(self, node: NodeId, now: Instant, *, searches: bool = True) -> float | None:
        """Return the rate of the route to a node, or None if it is too fast or compression is off.

        Args:
            searches: Whether to look the rate up even in a mesh without a thin link.
        """
        if not self.is_enabled:
            return None
        rate_to = self.rates.searched_to_bps if searches else self.rates.to_bps
        rate_bps = rate_to(node, now)
        return rate_bps if rate_bps <= PACKED_BPS_MAX else None

    def expand(self, effect: Effect, bytes_max: int) -> Effect:
        """Return an arrival with its payload expanded, or its refusal. Other effects pass."""
        if type(effect) is not PayloadArrived:
            return effect
        try:
            plain = expanded(effect.port, effect.payload, bytes_max)
        except ProtocolError as error:
            return refusal(effect.source, error)
        self.saved_received_bytes += max(0, len(plain) - len(effect.payload))
        return effect if plain is effect.payload else replace(effect, payload=plain)

    def _allows(self, offer: PayloadOffered) -> bool:
        directory = self.directory
        member = directory.members.get(offer.destination)
        if member is None or V12 not in member.presence.features:
            return False
        # A lattice's router must read the nodes that a payload names, to add their sites.
        ends = directory.me, offer.destination
        if isinstance(directory, LatticeDirectory) and directory.node_sites.glue_for(
            offer.payload, ends
        ):
            return False
        try:
            message = CODECS[offer.port].decode(offer.payload)
        except ProtocolError:  # The destination reports it.
            return False
        match message:
            case Letter(body=data) | Chunk(data=data) if self.has_modelled_data:
                return may_compress(message) and not repeats_pattern(data)
        return may_compress(message)
