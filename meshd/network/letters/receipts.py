"""Sends the receipts of letters, and sends one again that found no route as soon as there is one.

A letter can arrive before gossip has told its receiver the route back. Without the second attempt,
the sender would learn of the delivery only after retransmitting the whole letter.
"""

from collections import OrderedDict
from random import Random
from typing import NamedTuple

import protocols
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import TRANSFER
from meshd.core import Effect, PayloadLost, PayloadOffered
from meshd.network.letters.outbox import LETTER_PORT, PACKET_NONCE_BITS
from meshd.routing.router import Router
from protocols.forward import PacketIds
from protocols.letter import Receipt
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import SECOND, Instant, NodeId, PacketId

RECEIPT_LIFETIME_NS = 300 * SECOND
"""Time to live of the packet that carries a letter's receipt back to the sender."""

RECEIPTS_MAX = 1_024
"""Number of recent receipts that are remembered, and of those that wait for a route.

The oldest is forgotten first. Its sender then retransmits the letter, as after a restart here.
"""


class _Delivery(NamedTuple):
    """A letter that this node has stored."""

    sender: NodeId
    letter: PacketId
    is_urgent: bool


class ReceiptSender:
    """Sends receipts, and keeps those of stored letters that found no route until one appears."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, rng: Random) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._ids = PacketIds(me, PacketLabel.RECEIPTS, rng.getrandbits(PACKET_NONCE_BITS))
        self._sent: OrderedDict[PacketId, _Delivery] = OrderedDict()
        """The delivery that each recent packet confirms."""
        self._waiting: OrderedDict[_Delivery, None] = OrderedDict()

    def send(
        self, sender: NodeId, receipt: Receipt, now: Instant, *, is_urgent: bool = False
    ) -> PayloadOffered:
        """Return the effect that sends a receipt. A refusal is sent once, since it may not last.

        Args:
            is_urgent: Whether the receipt overtakes the letters that wait in its direction.
        """
        packet = self._ids.next(now)
        if receipt.code == "ok":
            self._sent[packet] = delivery = _Delivery(sender, receipt.letter, is_urgent)
            self._waiting.pop(delivery, None)
            if len(self._sent) > RECEIPTS_MAX:
                self._sent.popitem(last=False)
        payload = protocols.LETTER.encode(receipt)
        lifetime_ns = self._cluster.pace.stretch(RECEIPT_LIFETIME_NS)
        priority = Priority.CONTROL if is_urgent else Priority.INTERACTIVE
        return PayloadOffered(packet, sender, LETTER_PORT, payload, lifetime_ns, priority=priority)

    def on_packet_lost(self, lost: PayloadLost) -> None:
        """Keep a receipt for the next change of routes, if its packet was lost for want of one."""
        delivery = self._sent.pop(lost.packet, None)
        if delivery is not None and lost.is_unrouted:
            self._waiting[delivery] = None
            if len(self._waiting) > RECEIPTS_MAX:
                self._waiting.popitem(last=False)

    def on_routes_changed(self, now: Instant) -> list[Effect]:
        """Send the waiting receipts whose senders can now be reached without a long wait."""
        if not self._waiting:
            return []
        delays_ns = self._router.delays_from(self._me, now)
        reachable = [
            each
            for each in self._waiting
            if each.sender in delays_ns and not TRANSFER.is_gap(delays_ns[each.sender])
        ]
        return [
            self.send(each.sender, Receipt(each.letter, "ok"), now, is_urgent=each.is_urgent)
            for each in reachable
        ]
