"""A holder's reports to coordinators: the acceptances, logs, checkpoints and ends of shards."""

from collections.abc import Sequence

from msgspec import UNSET
from msgspec.structs import replace

from meshd.core import Effect, ShardFinished
from meshd.network.blobs.server import pushed_bytes_max
from meshd.network.context import NodeContext
from meshd.routing.route_rates import THIN_BPS, RouteRates
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.jobs.holder.renewals import Renewals
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.timing import BATCH_NS
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.power.supply import Usage
from protocols.fixed_texts import faulty_blob
from protocols.job import CheckpointSaved, Finished, Leased, LogOutput, Renew
from protocols.receipt import BATCH_SHARDS_MAX, WorkReceipt
from protocols.types import MILLISECOND, Cid, Instant, NodeId

ACCEPT_DELAY_NS = 10 * MILLISECOND
"""Time for which the acceptance of a tiny shard waits for the other offers of its batch."""


class ShardReports:
    """Sends the reports on a node's shards. The ends of tiny shards are reported in batches."""

    def __init__(
        self,
        context: NodeContext,
        messenger: JobMessenger,
        renewals: Renewals,
        receipts: ReceiptSigner,
    ) -> None:
        me = self._me = context.me
        self._messenger = messenger
        self._renewals = renewals
        self._receipts = receipts
        self._rates = RouteRates(me, context.router)
        self._directory = context.cluster.directory
        self._unreported: list[tuple[HeldShard, WorkReceipt | None, bytes | None]] = []
        """Ended shards waiting to be reported together, each with its receipt and small output."""
        self.due_at: Instant | None = None
        """Time at which the ended shards are reported, or None if no report waits."""
        self._unconfirmed: dict[Lease, NodeId] = {}
        """The accepted shards whose coordinators have not been told yet, with those nodes."""
        self.accept_at: Instant | None = None
        """Time at which they are told, or None if no acceptance waits."""

    def accept_later(self, shard: HeldShard, now: Instant) -> list[Effect]:
        """Accept a shard together with the rest of its batch, like TCP's delayed acknowledgement.

        One `Renew` stands for their `Accept` messages, and precedes any report on them.
        """
        self._unconfirmed[shard.lease] = shard.scheduler
        self.accept_at = self.accept_at or now + ACCEPT_DELAY_NS
        return self._confirm(now) if len(self._unconfirmed) >= BATCH_SHARDS_MAX else []

    def _confirm(self, now: Instant) -> list[Effect]:
        """Send the acceptances that wait."""
        leases: dict[NodeId, list[Leased]] = {}
        for lease, node in self._unconfirmed.items():
            leases.setdefault(node, []).append(Leased(*lease))
        self._unconfirmed = {}
        self.accept_at = None
        return [self._messenger.send(node, Renew(tuple(own)), now) for node, own in leases.items()]

    def wake(self, now: Instant) -> list[Effect]:
        """Send the acceptances and the reports that are due."""
        if self.due_at is not None and self.due_at <= now:
            return self.flush(now)
        return self._confirm(now) if self.accept_at is not None and self.accept_at <= now else []

    def progress(
        self, shard: HeldShard, report: LogOutput | CheckpointSaved, now: Instant
    ) -> list[Effect]:
        """Send a report to the coordinator, or keep it here while that is out of contact."""
        if self._renewals.gap_ends_at(shard.scheduler, now):
            shard.withhold(report)
            return []
        reports = self._renewals.take_sendable(shard, now)
        if shard.withheld and isinstance(report, LogOutput):
            shard.withhold(report)  # It waits behind the log that a partition keeps here.
        else:
            reports += (report,)
        accepted = self._confirm(now)
        return [*accepted, *(self._messenger.send(shard.scheduler, each, now) for each in reports)]

    def flush_log(self, shard: HeldShard, now: Instant) -> list[Effect]:
        """Send a shard's withheld log, if there is a route to its coordinator."""
        reports = self._renewals.take_sendable(shard, now)
        logs = (each for each in reports if isinstance(each, LogOutput))
        return [self._messenger.send(shard.scheduler, log, now) for log in logs]

    def finish(
        self,
        shard: HeldShard,
        event: ShardFinished,
        usage: Usage | None,
        now: Instant,
        *,
        has_more: bool,
    ) -> list[Effect]:
        """Report the end of a shard, now or later with the rest of its batch.

        Args:
            has_more: Whether further shards of the same job are queued here.
        """
        receipts = self._receipts
        receipt = receipts.receipt(shard.lease, event, usage, shard.byte_hops, now)
        shard.finished = Finished(
            *shard.lease,
            code=event.code,
            message=event.message[:1024],
            output=event.output,
            output_bytes=event.output_bytes,
            wall_ns=event.wall_ns,
            sketch=event.sketch,
            out_files=None if event.out_files is UNSET else event.out_files,
            out_files_bytes=event.out_files_bytes or None,
            urgent=event.urgent or None,
            traffic=receipts.take_traffic([cid for cid, _ in shard.blobs]),
            turn=event.turn or None,
            turn_fault=event.turn_fault or None,
            blob=faulty_blob(event.message) if event.message else None,
        )
        # Delay the report only if no shard needs this output.
        is_tiny = receipt is not None and event.wall_ns < BATCH_NS // 2
        is_batched = is_tiny and shard.offer.sink
        effects = [] if is_batched else self.flush(now)
        self._unreported.append((shard, receipt, event.data))
        if is_batched and has_more and len(self._unreported) < BATCH_SHARDS_MAX:
            self.due_at = self.due_at or now + BATCH_NS
            return effects
        return effects + self.flush(now)

    def discard(self, shard: HeldShard) -> None:
        """Drop the pending report of a shard that the node no longer holds."""
        self._unconfirmed.pop(shard.lease, None)
        self._unreported = [entry for entry in self._unreported if entry[0] is not shard]

    def flush(self, now: Instant) -> list[Effect]:
        """Sign and send all pending reports, first pushing each small output to its sink."""
        ended = self._unreported
        self._unreported = []
        self.due_at = None
        receipts = [receipt for _, receipt, _ in ended if receipt is not None]
        signed = iter(self._receipts.sign(receipts) if receipts else ())
        accepted = self._confirm(now) if self._unconfirmed else []
        effects: list[Effect] = []
        outputs: dict[NodeId, dict[Cid, bytes]] = {}
        for shard, receipt, data in ended:
            assert shard.finished is not None
            shard.finished = replace(shard.finished, receipt=receipt and next(signed))
            if shard.withheld:
                effects += self.flush_log(shard, now)
            effects.append(self._messenger.send(shard.scheduler, shard.finished, now))
            output = shard.finished.output
            sink = shard.offer.sink
            if output is not None and data is not None and sink and sink != self._me:
                outputs.setdefault(sink, {})[output] = data
        pushes = [e for sink, blobs in outputs.items() for e in self._push(sink, blobs, now)]
        return [*accepted, *pushes, *effects]

    def _push(self, sink: NodeId, outputs: dict[Cid, bytes], now: Instant) -> Sequence[Effect]:
        """Push the outputs that are small for the route to their sink, in batches if possible."""
        rate_bps = self._rates.to_bps(sink, now)
        bytes_max = pushed_bytes_max(rate_bps)
        small = {cid: data for cid, data in outputs.items() if len(data) <= bytes_max}
        if len(small) > 1 and rate_bps >= THIN_BPS:
            return self._messenger.push_batches(sink, small, now)
        return [self._messenger.push(sink, cid, data, now) for cid, data in small.items()]
