"""The bound and the estimate for requests to one served model, each of which has two deadlines."""

from collections import Counter
from collections.abc import Callable, Sequence
from heapq import heapreplace
from typing import NamedTuple

from meshd.apps.serving.schema import SCALED_REPLICAS
from meshd.base.units import parse_seconds
from protocols.servers import ServerSettings
from protocols.types import SECOND
from sim.scenario.actions import Infer, ServeModel
from sim.scenario.hardware import Computer, computers_of
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.sweep.sizing.coverage import ALWAYS, SLACK_S, Coverage, is_planned, links_of


class _Request(NamedTuple):
    """One request. Each pair is for its first and its last token."""

    source: str
    arrival_s: float
    due_s: tuple[float, float]
    work_s: tuple[float, float]
    """The times that an idle server of speed 1 takes."""

    def is_met(self, begin_s: float, speed: float, back: Coverage) -> bool:
        """Return whether both tokens return in time, if a server begins the request then."""
        times = zip(self.work_s, self.due_s, strict=True)
        return all(back.earliest_s(begin_s + work / speed) <= due + SLACK_S for work, due in times)


class ServedRequests(NamedTuple):
    """All requests of a run in the order of their arrival, and the fleet that may serve them."""

    model: ServeModel
    requests: list[_Request]
    computers: list[Computer]
    link: Callable[..., Coverage]

    @property
    def _speed(self) -> float:
        return max((each.speed for each in self.computers), default=1.0)

    def hopeless(self) -> Counter[str]:
        """Count by cause the requests that would be late even in an idle server."""
        causes: Counter[str] = Counter()
        speed = self._speed
        for each in self.requests:
            begin_s = self.link(each.source, sends=True).earliest_s(each.arrival_s)
            if not each.is_met(each.arrival_s, speed, ALWAYS):
                causes["too_long"] += 1
            elif not each.is_met(begin_s, speed, self.link(each.source, sends=False)):
                causes["no_contact"] += 1
        return causes

    def estimate(self) -> float:
        """Return the share on time if the most replicas that are allowed share one queue."""
        model = self.model
        gpus = model.gpus or min((each.gpus for each in self.computers if each.gpus), default=0)
        at_once = gpus * (model.concurrency_per_gpu or 0) or model.concurrency
        most = max(model.replicas, model.replicas_max or SCALED_REPLICAS)
        replicas = min(most * max(1, len(model.over)), len(self.computers))
        free_s = [0.0] * max(1, replicas * (at_once or ServerSettings().concurrency))
        speed = self._speed
        on_time = 0
        for each in self.requests:
            ready_s = self.link(each.source, sends=True).earliest_s(each.arrival_s)
            if ready_s <= each.due_s[1]:
                begin_s = max(ready_s, free_s[0])
                heapreplace(free_s, begin_s + each.work_s[1] / speed)
                on_time += each.is_met(begin_s, speed, self.link(each.source, sends=False))
        return on_time / len(self.requests)


def served_requests(
    scenario: Scenario, topology: Topology, steps: Sequence[ScheduledAction]
) -> ServedRequests | None:
    """Return a run's requests, or None unless it only serves one model and sends it requests.

    Args:
        topology: The result of `with_truth` for the seed of the schedule.
    """
    others = [each for each in scenario.timeline if not isinstance(each, Infer)]
    model = others[0] if len(others) == 1 else None
    if type(model) is not ServeModel or not model.server or scenario.jobs or scenario.script:
        return None
    requests = [
        _request(model, step.action, (step.at - scenario.start) / SECOND + n / step.action.rate_hz)
        for step in steps
        if isinstance(step.action, Infer) and step.action.has_deadline
        for n in range(step.action.count)
    ]
    if not (requests and is_planned(scenario, topology)):
        return None
    requests.sort(key=lambda each: each.arrival_s)
    computers = computers_of(scenario, topology)
    working = [each for each in computers.values() if each.slots]
    return ServedRequests(model, requests, working, links_of(scenario, topology, computers))


def _request(model: ServeModel, action: Infer, arrival_s: float) -> _Request:
    first_s = parse_seconds(model.first_token or model.compute)
    first_s += action.prompt_size * parse_seconds(model.prompt_compute or "0s")
    last_s = first_s + (action.tokens - 1) * parse_seconds(model.compute)
    within_s = parse_seconds(action.first_token_within or f"{action.deadline_s}s")
    due_s = arrival_s + within_s, arrival_s + action.deadline_s
    return _Request(action.source, arrival_s, due_s, (first_s, last_s))
