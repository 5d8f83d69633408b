"""Tests that a replay gets the results of a node's cipher without a key, and only for its input."""

from meshd.node.recording.cipher import RecordingCipher, ReplayedCipher
from protocols.cipher import Cipher, Encrypted
from protocols.types import NodeId
from sim.engine.identity import ModelledCipher

A = NodeId("A")
B = NodeId("B")


def use(cipher: Cipher, payload: bytes) -> list[object]:
    """Encrypt a payload, and decrypt both a genuine and a forged packet with an empty one."""
    genuine = ModelledCipher(B).encrypt(A, b"header", b"")
    forged = Encrypted(genuine.nonce, bytes(16))
    opened = [cipher.decrypt(B, A, b"header", each) for each in (genuine, forged)]
    return [*opened, cipher.encrypt(B, b"header", payload)]


def replay(payload: bytes) -> tuple[list[object], list[object], list[str]]:
    kept: list[bytes] = []
    complaints: list[str] = []
    recorded = use(RecordingCipher(ModelledCipher(A), kept.append), b"hello")
    replayed = use(ReplayedCipher(lambda: kept.pop(0), complaints.append), payload)
    return recorded, replayed, complaints


def test_results_and_failures_are_replayed() -> None:
    recorded, replayed, complaints = replay(b"hello")
    assert recorded[:2] == [b"", None]
    assert (replayed, complaints) == (recorded, [])


def test_a_replay_that_encrypts_another_payload_is_noticed() -> None:
    assert replay(b"HELLO")[2] == ["the node encrypts a different packet"]
