"""Connects the usage ledger to a daemon's driver, and tells it who submitted each job."""

from contextvars import ContextVar

from meshd.core import Effect, Event, JobRetried, JobSubmitted, Persist
from meshd.node.requests.dispatcher import PerformedEvent
from meshd.scheduler.jobs.ledger import Submitter, UsageLedger
from meshd.scheduler.jobs.scheduler import Scheduler

OWNER = Submitter()
"""The submitter of the jobs that arrive on the control socket or from the dashboard."""

current_submitter: ContextVar[Submitter] = ContextVar("current_submitter", default=OWNER)
"""The party whose request the current task serves. It is set where a request is authorised.

Tasks that the request starts inherit it, such as the one that submits an executor's workers.
"""


class Accounting:
    """The usage ledger of one daemon, and the submitters of its open requests."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.ledger = UsageLedger(scheduler)
        self.requesters: dict[int, Submitter] = {}
        """The submitter of each unanswered request, by the request's id."""

    def rows_for(
        self, event: Event, effects: list[Effect], performed: tuple[PerformedEvent, ...] = ()
    ) -> list[Persist]:
        """Return the ledger's rows that must be committed with the effects of an event."""
        for request, change, caused in performed:
            if isinstance(change, JobSubmitted | JobRetried):
                self.ledger.open_entry(caused, self.requesters.get(request.id, OWNER))
        return self.ledger.observe(event, effects, OWNER)
