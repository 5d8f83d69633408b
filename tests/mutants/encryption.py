"""Planted bugs in end-to-end encryption."""

from meshd.network.forwarding.encryption import Encryption, Protection
from tests.mutants.registry import mutant


@mutant("durable packets are sent in plain text", Encryption, "choose")
def durable_packets_not_encrypted(original):
    return lambda self, packet: Protection.PLAIN if packet.durable else original(self, packet)


@mutant("a node whose presence is unknown is sent plain text", Encryption, "choose")
def unknown_nodes_get_plain_text(original):
    def choose(self, packet):
        protection = original(self, packet)
        return Protection.PLAIN if protection is Protection.ENCRYPTED_BLINDLY else protection

    return choose
