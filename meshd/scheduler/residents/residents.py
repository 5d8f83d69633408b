"""The machine of a node that starts resident programs on other nodes, and runs theirs."""

import shlex

from meshd.core import (
    Effect,
    Event,
    PayloadArrived,
    ResidentCommanded,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.refusals import refusal
from meshd.core.residents import ResidentView, StartResident
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.gpu_pool import GpuPool
from meshd.scheduler.residents.history import VersionHistory
from meshd.scheduler.residents.member import ResidentMember
from meshd.scheduler.residents.origin import ResidentOrigin
from protocols.codecs import RESIDENT
from protocols.errors import NotFound, ProtocolError
from protocols.packet_labels import PacketLabel
from protocols.record import Presence
from protocols.resident import RESIDENT_PORT, ResidentOrder, ResidentReport
from protocols.types import Instant


class Residents:
    """Passes each event to the side of resident programs that it concerns."""

    def __init__(
        self,
        context: NodeContext,
        trust: Trust,
        policy: WorkPolicy,
        history: VersionHistory,
        gpus: GpuPool,
    ) -> None:
        me = self._me = context.me
        courier = Courier(
            me, PacketLabel.RESIDENTS, RESIDENT_PORT, RESIDENT, context.router, context.cluster
        )
        self.origin = ResidentOrigin(context, trust, courier, history)
        self.member = ResidentMember(context, trust, policy, courier, gpus)

    def views(self, now: Instant) -> list[ResidentView]:
        """Return the programs that this node has started, and then those it runs for others."""
        names = sorted(filter(self.origin.is_listed, self.origin.rollouts))
        guests = [view for view in self.member.views(now) if view.origin != self._me]
        return [*(self.origin.view(name, now) for name in names), *guests]

    def find(self, name: str, now: Instant) -> ResidentView:
        """Return the first of `views` with a name, or raise "unknown-resident"."""
        if self.origin.get(name):
            return self.origin.view(name, now)
        views = self.views(now)
        if named := [view for view in views if view.name == name]:
            return min(named, key=lambda view: view.is_removed)
        known = ", ".join(sorted({view.name for view in views})) or "none"
        message = f"this daemon has no resident program {name!r}; its resident programs: {known}"
        command = f"meshd resident run {shlex.quote(name)} --take-over"
        advice = f"ask the node that started it or, if that is lost, use: {command}"
        raise NotFound("unknown-resident", f"{message}; {advice}")

    def next_deadline(self) -> Instant | None:
        if not (self.origin.rollouts or self.member.copies):
            return None
        times = (
            self.origin.orders.next_deadline(),
            self.origin.repair_at,
            self.member.next_deadline(),
        )
        return min((at for at in times if at is not None), default=None)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case StatementAccepted(author=node, body=Presence()):
                self.origin.on_presence(node, now)
                return self.member.on_presence(node, now) if self.member.copies else []
            case PayloadArrived():
                return self._on_payload(event, now)
            case ResidentCommanded(request=request):
                if isinstance(request, StartResident) or not request.here:
                    return self.origin.on_command(request, now)
                return self.member.on_command(request, now)
            case Started():
                self.origin.restore(event, now)
                self.member.restore(event, now)
                return []
        effects = self.member.handle(event, now)
        if isinstance(event, TimerFired):
            effects += self.origin.send_orders(now)
        return [*effects, *self.origin.review_blobs(event, now)]

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        try:
            message = RESIDENT.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(arrived.source, error)]
        if isinstance(message, ResidentOrder):
            return self.member.on_order(arrived.source, message, now)
        if isinstance(message, ResidentReport):
            return self.origin.on_report(arrived.source, message, now)
        self.member.on_seen(arrived.source, message, now)
        return []
