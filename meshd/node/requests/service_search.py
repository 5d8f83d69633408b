"""Service discovery: finds the guardians of a service, and their leader, from any node.

The search asks the nodes whose presence advertises the name and the sites in the service's address,
and follows their referrals to the present guardians. It changes no service.
"""

import re
from collections.abc import Iterable

from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.core.answers import RequestResult
from meshd.core.service_calls import ConfirmLeadership, ServiceCalled
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure, WaitUntil
from protocols.errors import InputError
from protocols.features import may_know_service
from protocols.forward import site_address
from protocols.service import UNGUARDED_MARK, NamedNode, ServiceCall, ServiceReply, ServiceStatus
from protocols.types import SECOND, JobId, NodeId

ROUND_S = 1.0
"""Time after which a call to a guardian is retransmitted."""

SURVEY_S = 3.0
"""Time after which a search that needs no leader makes do with the replies that it has."""

SEARCHED_NODES_MAX = 64
"""Maximum number of nodes that one round of a search asks. Known guardians come first."""

_ADDRESS = re.compile(r"(?P<service>[^@:]{1,31}(@[0-9a-f]{8})?)(:(?P<sites>.+))?")
"""Pattern of a service's name, with an optional tag and an optional list of sites."""


class Countdown:
    """A timeout in real seconds, which no step of the clock affects."""

    def __init__(self, context: RequestContext, seconds: float) -> None:
        self._context = context
        self.seconds = seconds
        self._began_at = context.node.cluster.steady.read(context.clock.now())

    @property
    def left_s(self) -> float:
        cluster = self._context.node.cluster
        passed_ns = cluster.steady.read(self._context.clock.now()) - self._began_at
        return max(0.0, self.seconds - passed_ns / cluster.pace.stretch(SECOND))


class ServiceSearch:
    """The search of one request for the services with some name, or for one of them."""

    def __init__(self, context: RequestContext, service: str, sites: Iterable[int] = ()) -> None:
        self._context = context
        self._calls = context.node.service_calls.caller
        self._directory = context.node.cluster.directory
        self.service = JobId(service)
        """The name that is sought, or an identity."""
        self.seeks_homes = False
        """Whether the services that other nodes run without guardians are sought too."""
        self._sites = tuple(sites)
        self._call: ServiceCall | None = None
        self._asked: list[NodeId] = []
        self.codes: dict[NodeId, str] = {}
        """The error code, or "", of each node that has replied in any round."""
        self._reports: dict[tuple[NodeId | None, JobId], ServiceStatus] = {
            (None, group): status for group, status in self._calls.seen.items()
        }
        """The latest status from each node of each service. None stands for this node's cache."""

    @classmethod
    def from_address(cls, context: RequestContext, address: str) -> ServiceSearch:
        """Prepare the search for what a user has typed, or raise "bad-service"."""
        parts = _ADDRESS.fullmatch(address)
        names = parts["sites"].split(",") if parts and parts["sites"] else []
        sites = [context.node.cluster.geometry.site_of(name) for name in names]
        if parts is None or None in sites:
            message = f"{address!r} is not the address of a service in this constellation"
            raise InputError("bad-service", f"{message}; copy it from `meshd service show`")
        return cls(context, parts["service"], (site for site in sites if site is not None))

    def found(self) -> list[tuple[NodeId | None, ServiceStatus]]:
        """Return the best status of each service with its source: running first, then newest."""
        best: dict[JobId, tuple[NodeId | None, ServiceStatus]] = {}
        for (node, group), status in self._reports.items():
            is_better = group not in best or freshness(status) > freshness(best[group][1])
            if is_better and self.service in (group, status.name):
                best[group] = (node, status)
        return sorted(best.values(), key=lambda each: (not is_live(each[1]), -each[1].begun_at))

    def reporters(self, status: ServiceStatus) -> list[NodeId]:
        """Return the nodes that have answered that they know a service."""
        return [node for node, group in self._reports if node and group == status.group]

    def guardians_of(self, status: ServiceStatus) -> list[NodeId]:
        """Return the ids or site addresses at which a service's guardians are called."""
        return list(map(self._address_of, status.guardians))

    def best_guardian(self) -> tuple[NodeId, ServiceStatus] | None:
        """Return the best informed node that has the record of the identity that is sought."""
        reports = (
            (node, status)
            for (node, group), status in self._reports.items()
            if node and group == self.service and status.role != "observer"
        )
        return max(reports, key=lambda each: freshness(each[1]), default=None)

    def may_run(self, status: ServiceStatus) -> bool:
        """Return whether a service runs, or did so when its guardians were last heard of."""
        if status.is_stopped or status.code == "revoked":
            return False
        others = set(self.guardians_of(status)) - {self._context.me}
        return is_live(status) or (bool(others) and others.isdisjoint(self.codes))

    def silent(self) -> list[NodeId]:
        """Return the nodes that were asked and have never replied, except revoked ones."""
        is_revoked = self._context.node.trust.is_revoked
        return [node for node in self._asked if node not in self.codes and not is_revoked(node)]

    def names_of(self, nodes: Iterable[NodeId]) -> str:
        return some_names(sorted(set(map(self._directory.name_of, nodes))), 5)

    def warnings(self) -> list[str]:
        """Return the warning for a search that has found no running service, but is incomplete."""
        rivals = self.names_of(self._rivals())
        return [f"another {self.service} may run: no answer from {rivals}"] if rivals else []

    def _rivals(self) -> list[NodeId]:
        """Return the silent nodes that may know another service of the name than the best one."""
        found = self.found()
        if found and found[0][1].group == self.service:
            return []
        if not found or found[0][1].is_stopped:
            return self.silent()
        guardians = self.guardians_of(found[0][1])
        return [node for node in self.silent() if node not in guardians]

    def survey(self, within_s: float = SURVEY_S, *, awaits_all: bool = False) -> Procedure[None]:
        """Search until a leader or every node has replied, or the time is over."""
        countdown = Countdown(self._context, within_s)
        while True:
            yield from self.round(countdown, awaits_all=awaits_all)
            has_leader = any(status.leader for _, status in self.found())
            if has_leader or self._is_settled() or not self.silent() or not countdown.left_s:
                break
        self._drop_removed()

    def _drop_removed(self) -> None:
        """Drop the services that have a tombstone here, or that all their guardians now deny."""
        for _, status in self.found():
            have_replied = all(self.codes.get(node) == "" for node in self.guardians_of(status))
            is_denied = have_replied and not self.reporters(status)
            if is_denied or status.group in self._context.node.service_calls.removals:
                self._calls.seen.pop(status.group, None)
                for node in (None, *self.reporters(status)):
                    self._reports.pop((node, status.group), None)

    def round(self, timeout: Countdown, *, awaits_all: bool = False) -> Procedure[None]:
        """Ask each candidate once, and wait until the replies suffice or the round is over."""
        countdown = Countdown(self._context, min(ROUND_S, timeout.left_s))
        number = self._calls.next_number(self._context.clock.now())
        call = self._call = self._call or ServiceCall(number, "find", self.service)
        self._asked = []
        for key, status in self._reports.items():
            if status.is_current:  # Its source may have died or lost the lead since.
                self._reports[key] = replace(status, role="observer")
        name = self.service.partition("@")[0]
        advertisers = advertisers_of(self._context, name)
        if self.seeks_homes:
            advertisers += advertisers_of(self._context, name + UNGUARDED_MARK)
        while True:
            if nodes := self._unasked(advertisers):
                self._asked += nodes
                yield from self._send(nodes, call, awaits_all=awaits_all)
            replies = dict(self._calls.replies_to(call))
            for node in filter(replies.__contains__, self._asked):
                self._record(node, replies[node])
            if self._is_settled() and not awaits_all:
                return
            if not self._unasked(advertisers):
                if replies.keys() >= set(self._asked) or not countdown.left_s:
                    return
                yield self._wait_for_more(call, len(replies), countdown)

    def _send(
        self, nodes: tuple[NodeId, ...], call: ServiceCall, *, awaits_all: bool
    ) -> Procedure[None]:
        """Call some nodes, or only this one if it is the leader and knows of no namesake."""
        me = self._context.me
        if me in nodes and not awaits_all:
            yield ServiceCalled((me,), call)
            if reply := self._calls.replies_to(call).get(me):  # A woken leader replies later.
                self._record(me, reply)
                if any(status.leader for status in reply.services) and self._is_settled():
                    return
            nodes = tuple(node for node in nodes if node != me)
        yield ServiceCalled(nodes, call)

    def _record(self, node: NodeId, reply: ServiceReply) -> None:
        self.codes[node] = reply.code
        for status in reply.services:
            if not status.home or self.seeks_homes or node == self._context.me:
                self._reports[node, status.group] = status

    def _wait_for_more(self, call: ServiceCall, count: int, countdown: Countdown) -> WaitUntil:
        return WaitUntil(lambda: len(self._calls.replies_to(call)) > count, countdown.left_s)

    def _is_settled(self) -> bool:
        found = self.found()
        if sum(self.may_run(status) for _, status in found) > 1:
            return False  # Another reply may show that one of them has stopped.
        is_current = bool(found) and found[0][1].is_current
        return is_current and all(map(self._directory.is_gone, self._rivals()))

    def _unasked(self, advertisers: list[NodeId]) -> tuple[NodeId, ...]:
        """Return the candidates that this round has yet to ask."""
        statuses = (s for s in self._reports.values() if self.service in (s.group, s.name))
        guardians = (self._address_of(each) for status in statuses for each in status.guardians)
        sites = (self._directory.node_at(site) or site_address(site) for site in self._sites)
        nodes = dict.fromkeys((self._context.me, *guardians, *sites, *advertisers))
        unasked = tuple(node for node in nodes if node not in self._asked)
        return unasked[: SEARCHED_NODES_MAX - len(self._asked)]

    def _address_of(self, guardian: NamedNode) -> NodeId:
        """Return a guardian's id, or its site's address if a lattice could not route to the id."""
        if guardian.node in self._directory.members:
            return guardian.node
        sites = self._directory.geometry.locators([guardian.site])
        return next(map(site_address, sites), guardian.node)


def confirm_leadership(
    context: RequestContext, request: ConfirmLeadership
) -> Procedure[RequestResult]:
    """Search for some services at this node alone, which answers once their leaders are sure."""
    sender = context.node.service_calls.caller
    calls = []
    for group in request.groups:
        calls.append(ServiceCall(sender.next_number(context.clock.now()), "find", group))
        yield ServiceCalled((context.me,), calls[-1])
    yield WaitUntil(lambda: all(map(sender.replies_to, calls)), SURVEY_S)
    return RequestResult()


def advertisers_of(context: RequestContext, name: str) -> list[NodeId]:
    """Return the members whose presence says that they may know a service, the living first."""
    directory = context.node.cluster.directory
    members = directory.members.values()
    nodes = (each.node for each in members if may_know_service(each.presence.features, name))
    return sorted(nodes, key=lambda node: (directory.is_gone(node), node))


def address_of(context: RequestContext, status: ServiceStatus) -> str:
    """Return the text by which any node finds a service. In a lattice, it lists the guardians."""
    geometry = context.node.cluster.geometry
    sites = geometry.locators(each.site for each in (*status.guardians, status.home) if each)
    listed = ",".join(geometry.names[site] for site in sites)
    return f"{status.group}:{listed}" if listed else status.group


def is_live(status: ServiceStatus) -> bool:
    """Return whether one of a service's own guardians reports it as running."""
    return not status.is_stopped and status.role != "observer"


def freshness(status: ServiceStatus) -> tuple[bool, bool, int, bool]:
    """Return the key that sorts the statuses of one service from stale to authoritative."""
    return status.is_stopped, status.is_current, status.turn, status.role != "observer"
