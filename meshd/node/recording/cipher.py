"""Records the results of a node's cipher, so that a replay needs neither keys nor random nonces.

Each result is stored after a checksum of the cipher's input. Without it, a replay that encrypts a
different payload would get the recorded ciphertext, and so would seem to send the same frame.
"""

import zlib
from collections.abc import Callable

from protocols.cipher import NONCE_BYTES, Cipher, Encrypted
from protocols.types import NodeId

_CHECKSUM_BYTES = 4
"""Length of the CRC-32 with which each recorded result starts."""

_SUCCESS = b"\x01"
"""The byte between the checksum and the result. If the cipher failed, only the checksum is kept."""


class RecordingCipher:
    """A `Cipher` that passes each result of another cipher to `keep`."""

    def __init__(self, cipher: Cipher, keep: Callable[[bytes], None]) -> None:
        self._cipher = cipher
        self._keep = keep

    def encrypt(self, destination: NodeId, header: bytes, payload: bytes) -> Encrypted | None:
        encrypted = self._cipher.encrypt(destination, header, payload)
        result = () if encrypted is None else (_SUCCESS, *encrypted)
        self._keep(b"".join((_checksum(header, payload), *result)))
        return encrypted

    def decrypt(
        self, source: NodeId, destination: NodeId, header: bytes, encrypted: Encrypted
    ) -> bytes | None:
        payload = self._cipher.decrypt(source, destination, header, encrypted)
        result = () if payload is None else (_SUCCESS, payload)
        self._keep(b"".join((_checksum(header, *encrypted), *result)))
        return payload


class ReplayedCipher:
    """A `Cipher` without keys, which returns what a `RecordingCipher` has kept.

    Args:
        take: Returns the next recorded result.
        complain: Is told if the cipher's input differs from the recorded one.
    """

    def __init__(self, take: Callable[[], bytes], complain: Callable[[str], None]) -> None:
        self._take = take
        self._complain = complain

    def encrypt(self, destination: NodeId, header: bytes, payload: bytes) -> Encrypted | None:
        result = self._result("encrypts", _checksum(header, payload))
        return None if result is None else Encrypted(result[:NONCE_BYTES], result[NONCE_BYTES:])

    def decrypt(
        self, source: NodeId, destination: NodeId, header: bytes, encrypted: Encrypted
    ) -> bytes | None:
        return self._result("decrypts", _checksum(header, *encrypted))

    def _result(self, verb: str, checksum: bytes) -> bytes | None:
        recorded = self._take()
        if not recorded.startswith(checksum):
            self._complain(f"the node {verb} a different packet")
            return None
        return recorded[_CHECKSUM_BYTES + 1 :] if len(recorded) > _CHECKSUM_BYTES else None


def _checksum(*inputs: bytes) -> bytes:
    crc = 0
    for data in inputs:
        crc = zlib.crc32(data, crc)
    return crc.to_bytes(_CHECKSUM_BYTES, "little")
