"""Decides whether each request to a language model is on time, and names the cause if it is not."""

from meshd.base.units import parse_duration
from meshd.scheduler.jobs.lateness import RUN_SHARE_MAX, LateCause
from protocols.types import SECOND
from sim.invariants.servers import ServerLog
from sim.outcomes.deadlines import NO_REPLICA, ON_TIME, QUEUE, UNDECIDED
from sim.outcomes.outcome import RequestOutcome
from sim.scenario.actions import Infer
from sim.world import World


class RequestJudge:
    """Gives one request its verdict, at its end or when it misses one of its time limits."""

    def __init__(self, world: World, log: ServerLog, request: RequestOutcome) -> None:
        self._world = world
        self._log = log
        self._request = request
        self._first_obstacle = ""
        """The cause that kept the request from a replica when it was sent, or ""."""

    def watch(self, action: Infer) -> None:
        """Schedule the checks of the time limits that the request's action sets."""
        request = self._request
        request.verdict = UNDECIDED
        self._world.schedule(request.sent_at, self._on_sent, ())
        if action.first_token_within:
            due = request.sent_at + parse_duration(action.first_token_within)
            self._world.schedule(due, self._on_first_token_due, ())
        self._world.schedule(request.sent_at + round(action.deadline_s * SECOND), self.decide, ())

    def _on_sent(self) -> None:
        self._first_obstacle = self._obstacle()

    def _on_first_token_due(self) -> None:
        if self._request.first_token_at is None:
            self.decide()

    def decide(self) -> None:
        """Give the verdict unless there is one. A request without its whole answer is late."""
        request = self._request
        if request.verdict != UNDECIDED:
            return
        turn = self._log.turn_of(request)
        if turn and turn.shortage:
            request.verdict = turn.shortage
        elif request.ended_at is not None and not request.code:
            request.verdict = ON_TIME
        else:
            request.verdict = str(self._cause())
        self._world.recorder.late_requests += request.verdict != ON_TIME

    def _cause(self) -> str:
        """Return the cause of the request's failure, or else of its longest delay until now."""
        request = self._request
        now = self._world.now
        turn = self._log.turn_of(request)
        if not self._log.has_sent(request):  # The model is no server, or its client was down.
            return LateCause.OTHER
        if turn is None:
            plain = LateCause.OTHER if request.code else LateCause.UPLINK
            return self._first_obstacle or self._obstacle() or plain
        obstacle = self._obstacle()
        if request.code:
            return obstacle if obstacle == LateCause.NO_CONTACT else LateCause.OTHER
        is_first = request.first_token_at is None
        work_ns = turn.first_token_ns if is_first else turn.last_token_ns
        if work_ns >= RUN_SHARE_MAX * (now - request.sent_at):
            return LateCause.TOO_LONG
        started_at = turn.started_at or now
        delays = {
            self._first_obstacle or LateCause.UPLINK: turn.arrived_at - request.sent_at,
            QUEUE: started_at - turn.arrived_at,
        }
        way_back = obstacle or LateCause.DOWNLINK
        delays[way_back] = delays.get(way_back, 0) + now - started_at - work_ns
        return max(delays, key=delays.__getitem__)

    def _obstacle(self) -> str:
        """Return why no path of links leads from the client to a healthy replica now, or ""."""
        world = self._world
        lives = (life for life in self._log.lives if life.model == self._request.model)
        replicas = {life.node for life in lives if life.is_running_healthy}
        reached = [world.hosts[self._request.source]]
        seen = {reached[0].index}
        for host in reached:  # The list grows, which makes this a breadth-first search.
            if host.name in replicas:
                return ""
            links = (link for link in host.links.values() if link.channel.open_at(world.now))
            ends = {end for link in links for end in link.ends} - seen
            seen |= ends
            reached += (world.hosts_by_index[end] for end in ends)
        has_computer = any(host.config.work.slots for host in reached)
        return NO_REPLICA if has_computer else LateCause.NO_CONTACT.value
