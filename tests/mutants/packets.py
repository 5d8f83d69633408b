"""Planted bugs in links, custody transfer and routing."""

from msgspec.structs import replace

from meshd.core import LinkReady, SendFrame
from meshd.network.forwarding import clock_offsets, encryption, flow_control
from meshd.network.forwarding.custody import CustodyStore
from meshd.network.forwarding.dialing import DialBackoff
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.forwarding.lanes import Lane
from meshd.network.forwarding.neighbours import Neighbours
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from protocols.cipher import Encrypted
from protocols.forward import covered_header
from protocols.priority import Priority
from protocols.types import HOUR, SECOND
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import IMPOSTORS, OVERLOADS, WRONG_PLANS


@mutant("custody ends when a packet is sent, not when it is accepted", Forwarder, "_route")
def custody_released_before_accepted(original):
    def route(self, custody, now):
        effects = original(self, custody, now)
        current = self._custody.packets.get(custody.key)
        if current is not None and current.sent_to is not None:
            self._custody.drop(current.key)
        return effects

    return route


@mutant("the key of any relay passes for a source's", encryption, "decrypt_packet", among=IMPOSTORS)
def sources_not_authenticated(original):
    def decrypt_packet(packet, cipher):
        encrypted = Encrypted(packet.mac, packet.payload)
        for hop in packet.hops:
            payload = cipher.decrypt(
                hop.node, packet.destination, covered_header(packet), encrypted
            )
            if payload is not None:
                return replace(packet, payload=payload)
        return original(packet, cipher)

    return decrypt_packet


@mutant("a hop leaves no stamp on the packet", Forwarder, "_stamp")
def hop_not_counted(original):
    return lambda self, packet, now: packet


@mutant("an expired packet is forwarded", Forwarder, "_route")
def expiry_ignored(original):
    def route(self, custody, now):
        return original(self, custody, min(now, custody.packet.expires_at - 1))

    return route


@mutant(
    "a packet expires by the clock of its holder, however wrong",
    clock_offsets,
    "translated",
    among=WRONG_PLANS,
)
def clock_offset_ignored(original):
    return lambda packet, ahead_ns: packet


@mutant("an unacknowledged packet is never retransmitted", flow_control, "ACK_MARGIN_NS")
def retry_never(original):
    return HOUR


@mutant("the destination does not suppress duplicates", Forwarder, "_deliver")
def no_duplicate_suppression(original):
    def deliver(self, packet, now):
        self._delivered.clear()
        return original(self, packet, now)

    return deliver


@mutant("a packet that is accepted and has no next hop is forgotten", Forwarder, "_receive")
def accepted_and_dropped(original):
    def receive(self, node, packet, now):
        effects = original(self, node, packet, now)
        held = self._custody.packets.get((packet.id, len(packet.hops) + 1))
        if held is not None and held.sent_to is None:
            self._custody.drop(held.key)
        return effects

    return receive


@mutant("a durable packet is accepted before it is on disk", Forwarder, "_on_disk")
def accepted_before_stored(original):
    return lambda self, packet, hops: []


@mutant("a restart forgets packets in custody", Forwarder, "_restore")
def custody_not_restored(original):
    return lambda self, rows, now: []


@mutant("bytes in flight are never counted down", CustodyStore, "_leave")
def flight_never_counted_down(original):
    def leave(self, custody, *, is_served):
        original(self, custody, is_served=is_served)
        if custody.sent_to is not None:
            self.lane(custody.sent_to, custody.packet.priority).flight_bytes += 1

    return leave


@mutant("a relay gives every packet the highest priority", Forwarder, "_stamp")
def bulk_before_control(original):
    def stamp(self, packet, now):
        return replace(original(self, packet, now), priority=Priority.CONTROL)

    return stamp


@mutant("all frames are sent with the same priority", Neighbours, "send")
def no_priorities(original):
    def frame(self, node, message):
        return [SendFrame(effect.link, effect.frame) for effect in original(self, node, message)]

    return frame


@mutant("the send window to a neighbour is unlimited", Lane, "is_full", among=OVERLOADS)
def no_flight_bound(original):
    return lambda self, size_bytes: False


@mutant("a link is used until two seconds after its contact", PlanRouter, "contact")
def contact_end_late(original):
    def contact(self, node, now):
        return original(self, node, now) or original(self, node, now - 2 * SECOND)

    return contact


@mutant("a link that came back still counts as down", Router, "_link_changed")
def down_for_ever(original):
    def changed(self, event, now):
        end = self._link_states.down.get(event.node) if isinstance(event, LinkReady) else None
        effects = original(self, event, now)
        if end is not None:
            self._link_states.down[event.node] = end
        return effects

    return changed


@mutant("the deadline of an ended contact is never cleared", Router, "_forget_ended")
def deadline_in_the_past(original):
    return lambda self, now: []


@mutant("a failed dial is not retried", DialBackoff, "failed")
def dial_once(original):
    def failed(self, node, now, **options):
        original(self, node, now, **options)
        self._at[node] = now + HOUR

    return failed
