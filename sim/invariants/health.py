"""Invariants of health reports: problems are reported in time, and shown as they were reported."""

from meshd.core import FrameReceived
from meshd.node.health.dossiers import DOSSIERS_MAX
from meshd.node.subscribers import Part
from protocols.gossip import Records
from protocols.health import PROBLEMS_MAX, HealthReport
from protocols.record import KINDS, read_head
from protocols.tag import tag_of
from protocols.types import MINUTE, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

REPORT_WITHIN_NS = 11 * MINUTE
"""Longest time that a node with a link may take to report that a problem has begun or ended."""


class HealthReports(Invariant):
    """Checks that a node's report follows its problems, and that others show its latest report."""

    triggers = (Part.HEALTH,)

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.message, Records):
            for head in map(read_head, step.message.records):
                if head.body.kind == KINDS[HealthReport] and head.author != host.id:
                    self._check_shown(host, head.author, head.sequence, step)
        elif not isinstance(step.event, FrameReceived):
            self._check_own(host, step)

    def _check_own(self, host: Host, step: Step) -> None:
        health = host.running.health
        require(health.dossier_count <= DOSSIERS_MAX, "the dossiers are bounded", host.name)
        own = health.problems_of(host.id, step.local_time)
        present = _without_certificates({each.code for each in own})
        reported = {each.code for each in health.published.problems if not each.about}
        self.reached["a node reported a problem"] += bool(reported)
        is_complete = present == reported or len(reported) == PROBLEMS_MAX
        if not is_complete and any(link.ready for link in host.running.neighbours.view()):
            at = health.next_deadline()
            is_timely = at is not None and at <= step.local_time + REPORT_WITHIN_NS
            require(is_timely, "a node reports its problems", host.name, sorted(present ^ reported))

    def _check_shown(self, host: Host, author: NodeId, sequence: int, step: Step) -> None:
        """Check that a node shows what a report says, once gossip has accepted that report."""
        entry = host.running.gossip.tables().statements.get(tag_of(author, KINDS[HealthReport]))
        if entry is None or entry.statement.sequence != sequence:
            return
        report = entry.statement.body
        assert isinstance(report, HealthReport)
        known = host.running.health.problems_of(author, step.local_time)
        reported = _without_certificates({each.code for each in report.problems if not each.about})
        claimed = {each.code for each in known if each.witness is None}
        is_same = claimed <= reported <= {each.code for each in known}
        # A node that has restarted keeps the stored report if a neighbour sends an older one.
        is_newer = host.running.health.sequence_shown(author) > sequence
        require(is_same or is_newer, "a node shows another's latest report", host.name, author)


def _without_certificates(codes: set[str]) -> set[str]:
    """Return the codes but for those of certificates, which travel in presences."""
    return {code for code in codes if not code.startswith("certificate-")}
