"""API handlers for `connect`, `disconnect`, `ping` and `trace`.

Ping and trace report each measured round-trip time next to the router's prediction.
"""

from collections.abc import Callable, Sequence
from typing import TypeAlias

import trio

from meshd.core import Note, PayloadArrived, PayloadLost, PayloadOffered, StandingLinkRequested
from meshd.core.trust.certificates import CERTIFICATE_ERRORS
from meshd.daemon.api.schema import (
    ConnectAnswer,
    ConnectRequest,
    DisconnectAnswer,
    NodeRequest,
    PingAnswer,
    PingRequest,
    PingRow,
    TraceAnswer,
    TracedHop,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.problems import clock_mismatch
from meshd.host.adapters.address import validate_address
from meshd.network.forwarding.echo import PING_PORT
from meshd.network.forwarding.handshake import REFUSED
from meshd.orbits.sky.timescale import format_time
from meshd.routing.router import Prediction
from protocols.errors import InputError, MeshError
from protocols.fixed_texts import peer_refusal_code
from protocols.forward import CONGESTED, PacketIds, addressed_site
from protocols.link import SEED_FEATURE
from protocols.packet_labels import PacketLabel
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId, PacketId

RoundTrip: TypeAlias = tuple[Prediction, Prediction]
"""The predicted routes of a round trip: to the destination, then back."""

CONNECT_S = 10.0
"""Timeout for `meshd connect` to establish a link."""

INTRODUCTION_S = 1.0
"""Time for which `connect` waits, once the link is up, to learn the peer's name by gossip."""

DISCONNECT_S = 2.0
"""Maximum time for which `meshd disconnect` waits for the link to close."""

ANSWER_S = 10.0
"""Real seconds that a ping waits beyond its predicted round-trip time, to allow for processing."""

WAIT_MAX_S = 30.0
"""Longest predicted round-trip time, in real seconds, for which a ping is sent at all.

A longer one means that the ping would have to wait for a future contact.
"""

COUNT_MAX = 100
"""Maximum number of pings in one request."""

INTERVAL_MAX_S = 60.0
"""Maximum interval between the pings of one request."""

_FAILURES = (
    "link-failed",
    "standing-full",
    "version-mismatch",
    "function-mismatch",
    "lattice-mismatch",
    "id-mismatch",
    REFUSED,
    *CERTIFICATE_ERRORS,
)
"""Codes of the notes by which the node reports that an attempt to connect has failed."""

_INVITATION = (
    "to join a mesh, run `meshd operator invite` on one of its machines, and give the token to "
    "`meshd up --join TOKEN` on the new node"
)
"""Advice for two nodes that have no operator in common."""

_HOW_TO_JOIN = {
    "no-certificate": _INVITATION,
    "not-trusted": _INVITATION,
    "not-allowed": "add the id to that list, or see how `meshd doctor` there replaces the list",
}
"""Advice for each refusal of a node that has not been let in."""


class LinksApi:
    """The handlers that create and remove standing links and measure round trips to other nodes."""

    def __init__(self, context: DaemonContext, answer_s: float = ANSWER_S) -> None:
        self._context = context
        self._me = context.me
        self._names = context.names
        self._clock = context.clock
        self._driver = context.driver
        self._node = context.node
        self._ids = PacketIds(context.me, PacketLabel.LINK_COMMANDS)
        self._answer_s = answer_s

    # --- links ----------------------------------------------------------------------------------

    async def connect(self, request: ConnectRequest) -> ConnectAnswer:
        """Open a standing link to the daemon at an address; it is maintained until `disconnect`.

        If the first attempt fails, the link is forgotten and not retried.

        Raises:
            InputError: If the address is invalid or is this daemon's own.
            MeshError: If no link comes up; the code gives the reason.
        """
        node, address = validate_address(request.address)
        if node == self._me:
            raise InputError("own-address", f"{request.address} is this daemon itself")
        driver = self._driver
        neighbours = self._node.neighbours
        notes = list[Note]()

        def concerned(notification: Notification) -> bool:
            if not isinstance(notification, Note) or notification.fields.get("node") != node:
                return False
            dialled = str(notification.fields.get("message"))  # may be from an earlier dial
            return not dialled.startswith("/") or dialled.startswith(address)

        def settled() -> bool:
            notes.extend(note for note in subscription.drain() if isinstance(note, Note))
            failed = any(note.code in _FAILURES for note in notes)
            return failed or neighbours.ready_link(node) is not None

        with driver.subscribe(concerned) as subscription:
            await driver.submit(StandingLinkRequested(node, address))
            await driver.wait_until(settled, CONNECT_S)
            if neighbours.ready_link(node) is not None:
                directory = self._node.cluster.directory
                await driver.wait_until(lambda: node in directory.members, INTRODUCTION_S)
                settled()
        link = next((n for n in neighbours.view() if n.link == neighbours.ready_link(node)), None)
        if link is None:
            driver.post(StandingLinkRequested(node, address, wanted=False))
            raise _connect_failure(address, [note for note in notes if note.code in _FAILURES])
        warnings = []
        if any(note.code == "sky-mismatch" for note in notes):
            warnings.append("the nodes differ in sky or link policy, so they predict other passes")
        if problem := clock_mismatch(self._context, link):
            warnings.append(f"{problem.message}; {problem.advice}")
        return ConnectAnswer(
            node=node,
            name=self._names.name_of(node),
            address=address,
            delay_ms=round(link.delay_ns / MILLISECOND, 6),
            warning="; ".join(warnings) or None,
        )

    async def disconnect(self, request: NodeRequest) -> DisconnectAnswer:
        """Remove a standing link at both ends. A planned link stays up until its contact ends."""
        neighbours = self._node.neighbours
        linked = {neighbour.node for neighbour in neighbours.view()}
        wanted = {*neighbours.standing_links(), *neighbours.callers}
        node = self._names.find_listed(request.node, linked | wanted)
        if node == self._me:
            raise InputError("own-node", f"{request.node!r} is this daemon itself")
        warning = self._redial_warning(node)
        await self._driver.submit(StandingLinkRequested(node, "", wanted=False))
        planned = self._node.router.contact_end(node, self._clock.now())
        if planned is None:
            await self._driver.wait_until(lambda: neighbours.ready_link(node) is None, DISCONNECT_S)
        return DisconnectAnswer(
            node=node,
            name=self._names.name_of(node),
            was_linked=node in linked,
            linked=neighbours.ready_link(node) is not None,
            planned_until=None if planned is None else format_time(planned),
            was_wanted=node in wanted,
            warning=warning,
        )

    def _redial_warning(self, node: NodeId) -> str | None:
        """Return the reason why the link to a node may return after it is removed, or None."""
        name = self._names.name_of(node)
        if self._node.config.instance is None and self._node.neighbours.ready_link(node) is None:
            return (
                f"{name} is not linked, and will dial again if it made the link; disconnect there"
            )
        if node in dict(self._node.bootstrap.view()):
            return (
                f"{name} is a bootstrap node, which may be dialled again while no link is up; "
                f"remove it with: meshd bootstrap rm {node}"
            )
        links = [link for link in self._node.neighbours.view() if link.node == node and link.ready]
        advice = f"run this there: meshd bootstrap rm {self._me}"
        if any(SEED_FEATURE in link.features for link in links):
            return f"{name} bootstraps from here, and will dial again if it has no link; {advice}"
        if not links and node in self._node.neighbours.callers:
            return f"{name} is not linked; if it bootstraps from here, it dials again, so {advice}"
        return None

    # --- round trips ----------------------------------------------------------------------------

    async def ping(self, request: PingRequest) -> PingAnswer:
        """Ping a node `count` times in turn, reporting each measured and predicted
        round-trip time.
        """
        count = request.count
        interval_s = request.interval_s
        if not (1 <= count <= COUNT_MAX and 0 <= interval_s <= INTERVAL_MAX_S):
            message = f"the count must be 1 to {COUNT_MAX}, the interval 0 to {INTERVAL_MAX_S:g} s"
            raise InputError("bad-request", message)
        node = self._names.find(request.node)
        rows = []
        for number in range(count):
            if number:
                await trio.sleep(interval_s)
            rows.append(self._row(number + 1, *await self._round_trip(node)))
        return PingAnswer(
            node=node,
            name=self._names.name_of(node),
            note=self._note(),
            sent=count,
            received=sum(row.ok for row in rows),
            pings=rows,
        )

    async def trace(self, request: NodeRequest) -> TraceAnswer:
        """Ping a node once and report the timing of each hop.

        Only the hops of the return path are measured, because the reply records only its own path.
        """
        node = self._names.find(request.node)
        name = self._names.name_of
        trip, answer, sent = await self._round_trip(node)
        if not isinstance(answer, PayloadArrived):
            raise self._failure(node, answer)
        row = self._row(1, trip, answer, sent)
        back = self._node.router.predict(node, self._me, answer.arrived[0])
        return TraceAnswer(
            node=node,
            name=name(node),
            note=self._note(),
            direction="back",
            predicted_path_there=row.path,
            predicted_path_back=list(map(name, back.path)) if back else None,
            predicted_rtt_ms=row.predicted_rtt_ms,
            measured_rtt_ms=row.measured_rtt_ms,
            hops=self._hops(answer, back),
        )

    def _hops(self, answer: PayloadArrived, back: Prediction | None) -> list[TracedHop]:
        """List each node on a reply's path, with the measured and predicted ms since it
        was sent.
        """
        left = answer.arrived[0]
        predicted: list[float | None] = [None] * len(answer.hops)
        name = self._names.name_of
        if back is not None and _is_same_path(back.path, answer.hops, name):
            arrivals = [left, *(leg.arrive for leg in back.hops)]
            predicted = [round((arrive - left) / MILLISECOND, 6) for arrive in arrivals]
        return [
            TracedHop(
                node=node,
                name=name(node),
                predicted_ms=predicted_ms,
                measured_ms=self._measured_ms(arrived - left),
            )
            for node, arrived, predicted_ms in zip(
                answer.hops, answer.arrived, predicted, strict=False
            )
        ]

    async def _round_trip(
        self, node: NodeId
    ) -> tuple[RoundTrip | None, PayloadArrived | PayloadLost | None, Instant]:
        """Send one ping and wait for its outcome.

        Returns:
            The predicted routes (None if there are none), the reply or loss report (None on
                timeout), and the time at which the ping was sent.

        Raises:
            MeshError: "no-contact-yet" if the predicted round trip exceeds `WAIT_MAX_S`.
        """
        clock = self._clock
        sent = self._clock.now()
        trip = self._node.router.round_trip(node, sent)
        predicted = trip[1].arrive - sent if trip else 0
        wait_s = predicted / SECOND / clock.speed
        if wait_s > WAIT_MAX_S and trip is not None:
            leaves = format_time(trip[0].hops[0].depart if trip[0].hops else trip[0].at)
            message = (
                f"{self._names.name_of(node)} is dark: the earliest route to it departs at "
                f"{leaves}, and the reply would arrive at {format_time(trip[1].arrive)}"
            )
            raise MeshError("no-contact-yet", message)
        lifetime: Duration = predicted + round(self._answer_s * SECOND * clock.speed)
        packet = self._ids.next(sent)

        def answers(notification: Notification) -> bool:
            if isinstance(notification, PayloadArrived):
                return notification.packet == f"{packet}~"
            return isinstance(notification, PayloadLost) and notification.packet == packet

        answer: Notification | None = None
        with self._driver.subscribe(answers) as subscription:
            with trio.move_on_after(wait_s + self._answer_s):
                self._driver.post(
                    PayloadOffered(PacketId(packet), node, PING_PORT, b"meshd", lifetime)
                )
                answer = await subscription.next()
        assert isinstance(answer, PayloadArrived | PayloadLost | None)
        if trip is not None and trip[0].is_estimate:  # the ping has made the node find a path
            trip = self._node.router.round_trip(node, sent)
            trip = None if trip is None or trip[0].is_estimate else trip
        return trip, answer, sent

    def _row(
        self,
        number: int,
        trip: RoundTrip | None,
        answer: PayloadArrived | PayloadLost | None,
        sent: Instant,
    ) -> PingRow:
        measured_ms = None
        failure = None
        if isinstance(answer, PayloadArrived):
            measured_ms = self._measured_ms(answer.arrived[-1] - sent)
        else:
            failure = self._failure(trip[0].path[-1] if trip else None, answer)
        return PingRow(
            seq=number,
            ok=failure is None,
            predicted_rtt_ms=round((trip[1].arrive - sent) / MILLISECOND, 6) if trip else None,
            measured_rtt_ms=measured_ms,
            hops=len(trip[0].hops) if trip else None,
            path=list(map(self._names.name_of, trip[0].path)) if trip else None,
            code=failure.code if failure else None,
            message=failure.message if failure else None,
        )

    def _measured_ms(self, duration: Duration) -> float | None:
        """Convert a measured duration to ms, or return None if the mission clock's speed
        is not 1.
        """
        return round(duration / MILLISECOND, 6) if self._clock.speed == 1 else None

    def _note(self) -> str | None:
        """Return a caveat if the measured times are missing or do not include light time, else
        None.
        """
        if self._clock.speed != 1:
            return "the mission clock's speed is not 1, so no measured times are reported"
        if self._context.plan_source is not None and self._context.light_delay == "none":
            return "light time is not emulated here: measured times are this computer's own delay"
        return None

    def _failure(self, node: NodeId | None, lost: PayloadLost | None) -> MeshError:
        """Build the error for a ping that was dropped, or that timed out if `lost` is None."""
        name = self._names.name_of
        if lost is None:
            target = name(node) if node else "the node"
            message = f"no answer from {target} within {self._answer_s:g} s of the predicted time"
            return MeshError("time-out", message)
        if lost.code == "no-route":
            now = self._clock.now()
            if self._node.router.predict(self._me, lost.destination, now) is None:
                message = f"no route to {name(lost.destination)} from here now"
                return MeshError("no-route", message)
        if lost.code == CONGESTED:
            message = (
                f"{name(lost.node)} dropped the packet, because its link towards "
                f"{name(lost.destination)} is full; send less over it or retry later, and see the "
                "full links with: meshd route FROM TO --explain"
            )
            return MeshError(CONGESTED, message)
        return MeshError(lost.code, f"{name(lost.node)} dropped the packet: {lost.code}")


def _is_same_path(
    predicted: Sequence[NodeId], taken: Sequence[NodeId], name: Callable[[NodeId], str]
) -> bool:
    """Return whether a packet took a predicted path, which may give a relay only by its site."""
    return len(predicted) == len(taken) and all(
        one == other or (addressed_site(one) is not None and name(one) == name(other))
        for one, other in zip(predicted, taken, strict=True)
    )


def _connect_failure(address: str, failures: list[Note]) -> MeshError:
    """Build the error for a failed `connect` from the last failure note, or a timeout if none."""
    if not failures:
        message = f"{address}: no link within {CONNECT_S:g} s; is a daemon running there?"
        return MeshError("time-out", message)
    note = failures[-1]
    if note.code == "standing-full":
        message = f"the limit of {note.fields['max']} standing links is reached; disconnect one"
        return MeshError(note.code, message)
    code = str(note.fields.get("code", note.code))
    message = str(note.fields.get("message", "")) or f"{address}: {code}"
    peer_code = peer_refusal_code(message) if code == REFUSED else ""
    advice = _HOW_TO_JOIN.get(peer_code or code)
    return MeshError(code, f"{message}; {advice}" if advice else message, peer_code)
