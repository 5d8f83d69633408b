"""Length-prefixed framing for messages on a byte stream, with a caller-chosen size limit.

Each message is preceded by its length as a four-byte big-endian integer. Model serving uses this
framing, because its messages can be much larger than a link frame.
"""

from protocols.errors import ProtocolError

_LENGTH_BYTES = 4
"""Size of the length prefix that precedes each message."""


def delimited(message: bytes) -> bytes:
    """Return a message with its four-byte length prefix, ready to be written to a stream."""
    return len(message).to_bytes(_LENGTH_BYTES) + message


class DelimitedReader:
    """Reassembles length-prefixed messages from a byte stream that arrives in arbitrary pieces.

    Args:
        bytes_max: The size of the largest message to accept.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._received = bytearray()

    @property
    def is_between_messages(self) -> bool:
        """Whether the data so far ends at a message boundary, with no partial message buffered."""
        return not self._received

    def feed(self, data: bytes | bytearray) -> list[bytes]:
        """Add received bytes, and return the messages that they complete.

        Raises:
            ProtocolError: "frame-too-long" if a length prefix exceeds the reader's limit.
        """
        self._received += data
        messages = []
        while len(self._received) >= _LENGTH_BYTES:
            size = int.from_bytes(self._received[:_LENGTH_BYTES])
            if size > self._bytes_max:
                message = f"a message has {size:,} bytes; {self._bytes_max:,} is the most"
                raise ProtocolError("frame-too-long", message)
            if len(self._received) < _LENGTH_BYTES + size:
                break
            with memoryview(self._received) as view:
                messages.append(bytes(view[_LENGTH_BYTES : _LENGTH_BYTES + size]))
            del self._received[: _LENGTH_BYTES + size]
        return messages
