"""The tags of link messages, by which a frame is recognised without decoding it."""

PACKET_TAGS = (b"\xa6packet", b"\xa6routed")
"""The msgpack-encoded tags of the messages that are packets."""

RECORDS_TAG = b"\xa7records"
"""The msgpack-encoded tag of a batch of gossip records."""

HELLO_TAG = b"\xa5hello"
"""The msgpack-encoded tag of a handshake."""

ACCEPTED_TAG = b"\xa8accepted"
"""The msgpack-encoded tag of a packet's acknowledgement."""

DECODED_SENT_TAGS = {*PACKET_TAGS, ACCEPTED_TAG, b"\xa7refused", b"\xa7listing"}
"""The msgpack-encoded tags of the sent messages that are decoded for the invariants."""

DECODED_TAGS = {*PACKET_TAGS, RECORDS_TAG, HELLO_TAG}
"""The msgpack-encoded tags of the received messages that are decoded for the invariants."""

HEARTBEAT_TAG = b"\xa4beat"
"""The msgpack-encoded tag of a heartbeat between neighbours."""


def message_tag(frame: bytes) -> bytes:
    """Return the msgpack-encoded tag of the link message in a frame, without decoding the rest."""
    head = 3 if frame[:1] == b"\xdc" else 1  # an array of more than 15 items
    return frame[head : head + 1 + (frame[head] & 0x1F)] if len(frame) > head else b""
