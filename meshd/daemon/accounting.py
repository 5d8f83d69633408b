"""Connects the usage ledger to a daemon's driver, and tells it who submitted each job."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import replace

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
    """The usage ledger of one daemon, and the submitters of the jobs in the driver's inbox."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.ledger = UsageLedger(scheduler)
        self._submitters: dict[int, Submitter] = {}
        """The submitter of each waiting event by its identity, since two events may be equal."""
        self.requesters: dict[int, Submitter] = {}
        """The submitter of each unanswered request, by the request's id."""

    def attributed(self, event: Event) -> Event:
        """Return the event to post on behalf of the current task, and remember its submitter.

        An executor's worker starts without a request, so its event names the user itself.
        """
        submitter = current_submitter.get()
        if isinstance(event, JobSubmitted):
            event = replace(event, user=submitter.user or event.user)
            self._submitters[id(event)] = submitter
        return event

    def rows_for(
        self, event: Event, effects: list[Effect], performed: tuple[PerformedEvent, ...] = ()
    ) -> list[Persist]:
        """Return the ledger's rows that must be committed with the effects of an event."""
        for request, change, caused in performed:
            if isinstance(change, JobSubmitted | JobRetried):
                self.ledger.open_entry(caused, self.requesters.get(request.id, OWNER))
        return self.ledger.observe(event, effects, self._submitters.pop(id(event), OWNER))
