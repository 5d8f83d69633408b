"""A processor that several simulated nodes share, and on which every event costs time.

Events are otherwise free, so a retransmission or a needless failover never delays anything. Here
it does, which lets a simulation show congestion collapse.
"""

from collections import deque
from functools import partial

from meshd.core import TimerFired
from protocols.types import Duration
from sim.engine.host import EventBacklog, Host
from sim.engine.simulator import Simulator

TURN_EVENTS_MAX = 64
"""Maximum number of events that a node handles in one turn, as in the daemon's driver."""


class SharedProcessor:
    """Runs nodes round-robin, as one event loop runs the daemons of the demo.

    In its turn, a node handles its timer and then the events that were waiting when the turn began.

    Args:
        cost_ns: The time for which each event occupies the processor.
    """

    def __init__(self, simulator: Simulator, cost_ns: Duration) -> None:
        self._simulator = simulator
        self._cost_ns = cost_ns
        self._run_queue: deque[Host] = deque()
        """The hosts that have events to handle. The first one has the processor."""
        self._queued: set[int] = set()
        """The indices of the hosts in the run queue."""
        self._backlogs: dict[int, EventBacklog] = {}

    def attach(self, host: Host) -> None:
        """Run a host's node on this processor until it crashes, resumes or gets another fault."""
        backlog = EventBacklog(on_added=partial(self._on_ready, host))
        self._backlogs[host.index] = backlog
        self._simulator.hold_events(host, backlog)

    def _on_ready(self, host: Host) -> None:
        if host.index not in self._queued:
            self._queued.add(host.index)
            self._run_queue.append(host)
            if len(self._run_queue) == 1:
                self._begin_turn()

    def _begin_turn(self) -> None:
        backlog = self._backlogs[self._run_queue[0].index]
        backlog.timers_first()
        while len(backlog.waiting) > 1 and type(backlog.waiting[1]) is TimerFired:
            backlog.waiting.popleft()  # An overdue timer fires again after every event.
        count = min(len(backlog.waiting), TURN_EVENTS_MAX)
        self._simulator.call_after(self._cost_ns, self._finish_event, count - 1)

    def _finish_event(self, left_count: int) -> None:
        """Handle the event whose time is spent, and go on with this turn or with the next."""
        host = self._run_queue[0]
        if self._has_work(host):
            self._simulator.handle_event(host, self._backlogs[host.index].waiting.popleft())
        if not self._has_work(host):
            self._queued.remove(self._run_queue.popleft().index)
        elif left_count > 0:
            self._simulator.call_after(self._cost_ns, self._finish_event, left_count - 1)
            return
        else:
            self._run_queue.rotate(-1)
        if self._run_queue:
            self._begin_turn()

    def _has_work(self, host: Host) -> bool:
        backlog = self._backlogs[host.index]
        return host.backlog is backlog and bool(backlog.waiting)
