"""`ExperimentMesh`, through which a Python experiment controls a run under any driver."""

import math
import reprlib
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from functools import partial
from pathlib import PurePath
from typing import Any, get_args

import msgspec
import numpy as np

from meshd.node.health.dossiers import KnownProblem
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.regions import RADIUS_KM
from protocols.types import SECOND, Instant, JobId
from sim.drivers.scripts.action_arguments import checked_action, entry_of, plain_value
from sim.drivers.scripts.mesh_observer import MeshObserver
from sim.drivers.scripts.scenario_runner import ScenarioRunner, calling_line
from sim.drivers.scripts.script_transfers import ScriptTransfers
from sim.engine.host import Host
from sim.engine.random_streams import random_stream
from sim.faults.random_faults import RandomFaults, timeline_entry
from sim.outcomes.contacts import contacts_until
from sim.outcomes.node_usage import NodeUsage, usage_of
from sim.outcomes.outcome import (
    Arrival,
    Curve,
    CurveStyle,
    JobOutcome,
    LetterOutcome,
    Mark,
    PacketOutcome,
    PairContacts,
)
from sim.outcomes.service_answers import ServiceOutcome
from sim.scenario.actions import Action, Outage, Ping, Post, Publish, Send, Standing, Submit
from sim.scenario.draws import DRAWN_PLANE
from sim.scenario.errors import ScenarioError, UnknownId, at_key
from sim.scenario.node_selection import select_nodes
from sim.scenario.regions import satellites_over
from sim.scenario.schedule import HOLDER, ScheduledAction, steps_of
from sim.scenario.schema import Scenario
from sim.scenario.script_actions import CALLS_FILE
from sim.scenario.times import RunTime, TimeSpan, instant_of, span_ns
from sim.scenario.unused_keys import unused_model_keys

_QUEUED_ACTIONS = (Send, Ping, Post, Submit, Publish, Standing)
"""The actions that wait for their node if a script performs them before the nodes have started."""


class ExperimentMesh(MeshObserver):
    """The simulated mesh, as it is passed to a script's `async def experiment(mesh)`.

    Time advances only in `run_for`, `run_until` and `next_arrival`; all else acts at once.
    Under the `real` driver, time also passes between calls.
    Durations are seconds, text such as "90s", or a `timedelta`. An instant is the duration since
    the start, or a `datetime` with a time zone. Nodes are given by name or by a wildcard pattern
    such as `iridium-4-*`. Where one node is needed, a pattern selects its first match.

    The methods that inject faults take the other keys of their timeline actions as `do` does, such
    as `lasting="10s"`, or `over="europe"` in place of nodes. They raise the same errors.
    """

    def __init__(self, runner: ScenarioRunner) -> None:
        super().__init__(runner)
        self._is_unstarted = True
        """Whether an action at 0 s must first start the nodes, as an advance of time does."""
        self._arrivals_rng = random_stream(runner.mesh.seed, "arrivals", "script")
        self._transfers = ScriptTransfers(runner)
        self.seed = runner.mesh.seed
        """The random seed of this run."""
        self._random_faults = RandomFaults(
            runner.scenario, self.seed, runner.mesh.driver, runner.warn_at_line
        )
        self.parameters = dict(runner.scenario.parameters or {})
        """The scenario's `parameters`, by name. One that is written as 4 is an `int`."""
        self.duration_s = runner.scenario.duration_ns / SECOND
        """The length of the scenario, in seconds."""

    @property
    def names(self) -> tuple[str, ...]:
        """Names of all nodes of the mesh, or only of its stations with `whole = "reached"`."""
        return self._runner.setting.names

    @property
    def stations(self) -> tuple[str, ...]:
        """Names of the ground stations, or of all nodes if the mesh has no ground station."""
        return self._runner.setting.stations

    @property
    def plan(self) -> ContactPlan | None:
        """The contact plan; None with `whole = "reached"`, or if only cables join the nodes."""
        return self._runner.setting.plan

    @property
    def contacts(self) -> tuple[PairContacts, ...]:
        """The predicted and the actual contacts of each pair so far; empty without `[truth]`."""
        return contacts_until(self._runner.setting, self.now)

    @property
    def now(self) -> Instant:
        """The current mission time, in nanoseconds since the Unix epoch."""
        return self._mesh.now

    @property
    def now_s(self) -> float:
        """The time since the start of the scenario, in seconds."""
        return (self._mesh.now - self._mesh.start) / SECOND

    async def run_until(self, at: RunTime) -> None:
        """Advance to a given time, performing the scenario's scheduled actions on the way.

        Args:
            at: The duration since the start of the scenario, or a `datetime` with a time zone.

        Raises:
            ScenarioError: If `at` is neither.
            Violation: If an invariant is violated meanwhile.
        """
        await self._runner.run_until(instant_of(at, self._mesh.start))

    async def run_for(self, length: TimeSpan) -> None:
        """Advance by a duration, performing the scenario's scheduled actions on the way.

        Args:
            length: The duration, in seconds, as text such as "90s", or as a `timedelta`.

        Raises:
            ScenarioError: If `length` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        now = self._mesh.now
        self._runner.bounds.check_forward(now, now + span_ns(length))
        await self._runner.run_until(now + span_ns(length))

    async def next_arrival(
        self, within: TimeSpan | None = None, *, of: str | None = None
    ) -> Arrival | None:
        """Advance until a packet, a letter or a result arrives, and return that arrival.

        Each arrival is returned once, in order. One that happened while the script advanced time in
        another way is returned at once. The result of a job counts as arrived when its coordinator
        learns that the sink has stored it.

        Args:
            within: The longest time to wait. By default, wait until the end of the scenario.
            of: The id of the transfer, letter, packet or job to wait for. Other arrivals are kept
                for later calls. A transfer arrives with its last byte.

        Returns:
            The arrival, or None if the time has passed without one. It is also None as soon as the
                transfer or letter `of` has failed, or if an earlier call has returned its arrival.

        Raises:
            ScenarioError: If `within` is text that is not a duration, or nothing has the id `of`.
            Violation: If an invariant is violated meanwhile.
        """
        until = self._runner.scenario.end if within is None else self.now + span_ns(within)
        return await self._transfers.next_arrival(until, of)

    async def do(self, /, action: str | Mapping[str, Any] | Action, **keys: Any) -> str:
        """Perform any action of the timeline, such as `do("cut", between=["a", "b"])`.

        Args:
            action: The action's word, or a whole entry of the timeline as a dictionary. An object
                from `sim.scenario.actions` is also accepted, but its `at` does not apply.
            keys: The keys of the entry. Write `lasting` for `for`, and `source` for `from`.
                Durations may be seconds. With `at`, the action is scheduled for that time after the
                start. Otherwise it is performed now, or an outage after its `warning`.

        Returns:
            The id of the packet, letter, job or call to a service that was created now, or "".

        Raises:
            ScenarioError: If a scenario file with this entry would be refused, or `at` has passed.
            InputError: "unsupported-action" if the driver does not support the action.
        """
        entry = entry_of(action, keys, self._mesh.start)
        if isinstance(action, msgspec.Struct) and action.at != "0s":
            self._runner.warn_at_line(
                f'`at` is ignored here: use do("{entry["do"]}", at=...), or run_until'
            )
        return await self._perform(entry, is_bounded=not isinstance(action, Submit))

    async def _perform(self, entry: dict[str, Any], *, is_bounded: bool) -> str:
        """Check an entry of a timeline, and perform or schedule each of its steps."""
        runner = self._runner
        at = entry.pop("at", None)
        checked = checked_action(entry, is_bounded=is_bounded)
        self._mesh.check_possible(checked)
        if unused := ". ".join(unused_model_keys(runner.scenario, checked)):
            runner.warn_at_line(unused)
        if self._is_unstarted and not self.now_s and not isinstance(checked, _QUEUED_ACTIONS):
            self._is_unstarted = False
            await runner.run_until(self.now)
        now = self.now
        timed = ScheduledAction(self._time_of(checked, at, now), checked)
        name = ""
        context = runner.scenario, runner.setting, self.seed
        for step in steps_of(timed, *context, "", runner.warn_at_line, self._arrivals_rng):
            if step.at > now:
                runner.schedule(step.at, step.action, step.ends)
            else:
                name = await runner.act(step.action, step.ends)
        return name

    def _time_of(self, action: Action, at: RunTime | None, now: Instant) -> Instant:
        """Return the instant of an action, which must leave time for an outage's warning."""
        earliest = now + span_ns(action.warning or 0) if isinstance(action, Outage) else now
        if at is None:
            return earliest
        scenario = self._runner.scenario
        instant = instant_of(at, scenario.start)
        if not earliest <= instant <= scenario.end:
            span = f"{(earliest - scenario.start) / SECOND:g} s to the end, {scenario.duration}"
            raise ScenarioError(f"`at` counts from the start, and must be from {span}; it is {at}")
        return instant

    async def _do_to(self, word: str, nodes: tuple[Any, ...], keys: dict[str, Any]) -> None:
        """Perform an action on the nodes that a method has received as its positional arguments."""
        entry: dict[str, Any] = {"do": word}
        match nodes:
            case [str(name)] if name in (HOLDER, DRAWN_PLANE) and name not in self.names:
                entry["nodes"] = name
            case [several] if not isinstance(several, str):
                entry["nodes"] = several
            case _ if nodes or keys.keys().isdisjoint(("over", "nodes")):
                entry["nodes"] = nodes
        await self.do(entry, **keys)

    def satellites_over(
        self, region: str, radius_km: float = RADIUS_KM, among: Iterable[str] | None = None
    ) -> tuple[str, ...]:
        """Return the names of the satellites that are over a region now, whether up or down.

        Args:
            region: A continent, ocean, country or city, coordinates, `sunlit` or a GeoJSON file.
            radius_km: The distance from the point or the outline that still counts as inside.
            among: The names of the only satellites to test, which is faster in a large fleet.

        Raises:
            ScenarioError: If the region or a name is unknown or invalid, or the mesh has no orbits.
        """
        scenario = self._runner.scenario
        topology = self._runner.setting
        with at_key(""):
            return satellites_over(
                scenario,
                topology,
                str(region),
                radius_km,
                self.now,
                self._runner.warn_at_line,
                among,
            )

    async def start(self, /, *nodes: str, **keys: Any) -> None:
        """Start nodes that the scenario lists in `node.asleep`."""
        await self._do_to("start", nodes, keys)

    async def kill(self, /, *nodes: str, **keys: Any) -> None:
        """Crash nodes, which lose all state that is not on disk."""
        await self._do_to("kill", nodes, keys)

    async def restart(self, /, *nodes: str, **keys: Any) -> None:
        """Restart crashed nodes from the state on their disks."""
        await self._do_to("restart", nodes, keys)

    async def partition(self, /, *nodes: str, **keys: Any) -> None:
        """Silently drop all frames between the given nodes and the other nodes, until `heal`."""
        await self._do_to("partition", nodes, keys)

    async def heal(self) -> None:
        """End every partition, outage and cut."""
        await self.do("heal")

    async def outage(self, /, *nodes: str, **keys: Any) -> None:
        """Isolate each given node from all other nodes, until `restore` or `heal`."""
        await self._do_to("outage", nodes, keys)

    async def restore(self, /, *nodes: str, **keys: Any) -> None:
        """End the outage of nodes that `outage` has isolated."""
        await self._do_to("restore", nodes, keys)

    async def cut(self, /, a: str, b: str, **keys: Any) -> None:
        """Silently drop all frames on the link between two nodes, until `mend` or `heal`."""
        await self.do("cut", between=(a, b), **keys)

    async def mend(self, /, a: str, b: str, **keys: Any) -> None:
        """End the cut between two nodes."""
        await self.do("mend", between=(a, b), **keys)

    async def skew(self, /, *nodes: str, by: TimeSpan, **keys: Any) -> None:
        """Offset the clocks of nodes from the true time.

        Args:
            nodes: Names or patterns of the nodes.
            by: The offset. With "-5s" the clocks are 5 s behind; "0s" removes the offset.
        """
        await self._do_to("skew", nodes, {"by": by, **keys})

    async def reboot(self, /, *nodes: str, by: TimeSpan, **keys: Any) -> None:
        """Crash nodes and restart them with a wrong clock. With `lasting`, it is set right later.

        Args:
            nodes: Names or patterns of the nodes.
            by: The offset from the true time. With "-400d" the clocks are 400 days behind.
        """
        await self._do_to("reboot", nodes, {"by": by, **keys})

    async def flip_bit(self, /, *nodes: str, **keys: Any) -> None:
        """Flip one bit of a stored blob on each node, which the keys `blob` and `name` select."""
        await self._do_to("flip-bit", nodes, keys)

    async def random_faults(
        self,
        duration: TimeSpan,
        *,
        kinds: str | Iterable[str] | None = None,
        nodes: str | Iterable[str] | None = None,
        omit: Iterable[Mapping[str, Any]] = (),
        long_faults: bool | None = None,
        sick_disks: bool | None = None,
    ) -> list[dict[str, Any]]:
        """Schedule faults that the seed chooses, as in swarm testing, without advancing time.

        Args:
            duration: The time from now within which every fault begins and ends, at least 1 s.
            kinds: The kinds to choose from, such as "crash" or "partition". By default, all that
                the driver supports, except rollbacks of disks and Byzantine faults.
            nodes: Names or patterns of the nodes that may fail or lose links. By default, all of
                `names` except those in `node.asleep`.
            omit: Faults to leave out if the seed chooses them, as another run has returned them.
            long_faults: Whether a period of over ten minutes gets few faults, of which some last
                for up to an eighth of it. With False it gets many of at most 20 s, as in release
                0.8.0. The default is True, except in the script of a saved `Simulation`.
            sick_disks: Whether disks may also be full for rows, locked or hanging. With False, a
                seed has the faults that it had in release 0.9.0. The default is as above.

        Returns:
            The faults in order of time, as entries of a timeline, which `do` also accepts.

        Raises:
            ScenarioError: If a kind or a node is unknown, or the scenario ends too soon.
            InputError: "unsupported-action" if the driver supports none of the kinds.
        """
        runner = self._runner
        length_ns = span_ns(duration)
        omitted = list(omit)
        if not all(isinstance(each, Mapping) for each in omitted):
            raise ScenarioError("`omit` takes a list of returned faults; to choose, use `kinds`")
        switches = _switches(runner.scenario, long_faults=long_faults, sick_disks=sick_disks)
        sample = self._random_faults.sample
        faults = sample(runner.setting, self.now, length_ns, kinds, nodes, **switches)
        faults = [fault for fault in faults if timeline_entry(fault.action) not in omitted]
        for fault in faults:
            runner.schedule_random(fault)
        return [timeline_entry(fault.action) for fault in faults]

    async def renew(self, /, source: str, *nodes: str, **keys: Any) -> None:
        """Renew the certificates of nodes over the mesh, as `meshd operator renew` does.

        Args:
            source: Name of the node at which the operator loads the new certificates.
            nodes: Names or patterns of the nodes whose certificates are renewed.
            keys: Other keys of the action `renew`, such as `lifetime`.
        """
        await self._do_to("renew", nodes, {"source": source, **keys})

    async def readmit(self, /, source: str, *nodes: str, **keys: Any) -> None:
        """Give nodes new certificates over the mesh, as `meshd operator sign` does.

        Args:
            source: Name of the node at which the operator loads the new certificates.
            nodes: Names or patterns of the nodes, which may have been revoked.
            keys: Other keys of the action `readmit`, such as `lifetime`.
        """
        await self._do_to("readmit", nodes, {"source": source, **keys})

    async def send(
        self,
        source: str,
        destination: str,
        size_bytes: int = 256,
        *,
        lifetime: TimeSpan = "60s",
        durable: bool = False,
    ) -> str:
        """Send a packet, without waiting for it to arrive.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the payload.
            lifetime: Time after which the packet expires. It must cover any wait for a contact.
            durable: Make each relay write the packet to disk before it acknowledges it.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node, or the size or lifetime is invalid.
        """
        keys = {"size_bytes": size_bytes, "lifetime": lifetime, "durable": durable}
        return await self.do("send", source=source, to=destination, **keys)

    async def ping(self, source: str, destination: str, *, lifetime: TimeSpan = "60s") -> str:
        """Send an echo request, without waiting. It counts as arrived when the reply is back.

        Args:
            source: Name of the node that sends the request.
            destination: Name of the node that replies.
            lifetime: Time after which the request expires.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node, or `lifetime` is not a duration.
        """
        return await self.do("ping", source=source, to=destination, lifetime=lifetime)

    async def post(
        self,
        source: str,
        destination: str,
        size_bytes: int = 256,
        *,
        stream: str = "",
        lifetime: TimeSpan = "1h",
        urgent: bool = False,
    ) -> str:
        """Post a letter, which is kept on disk and retransmitted until it arrives or expires.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the body.
            stream: Name of a stream whose letters are delivered in order; "" for no ordering.
            lifetime: Time after which the letter expires.
            urgent: Whether the letter overtakes ordinary ones. It may then have up to 4 KiB.

        Returns:
            The letter's id, to be passed to `letter`.

        Raises:
            ScenarioError: If a name matches no node, or the size or lifetime is invalid.
        """
        keys = {"size_bytes": size_bytes, "stream": stream, "lifetime": lifetime, "urgent": urgent}
        return await self.do("post", source=source, to=destination, **keys)

    async def transfer(
        self, source: str, destination: str, size_bytes: int, *, lifetime: TimeSpan = "1h"
    ) -> str:
        """Send data reliably, without waiting for it to arrive.

        Up to 64 MiB travel as letters. More, up to a petabyte, moves as a flow, which needs the
        `heap` driver and mode `flows` or `auto`.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the data.
            lifetime: Time after which the transfer expires.

        Returns:
            The transfer's id, to be passed to `letter`, or to `next_arrival` as `of`.

        Raises:
            ScenarioError: If a name matches no node, or the size or lifetime is invalid.
        """
        ends = plain_value(source), plain_value(destination)
        post = partial(self.post, *ends, lifetime=lifetime)
        return await self._transfers.start(ends, plain_value(size_bytes), span_ns(lifetime), post)

    async def submit(self, /, source: str, sink: str, **spec: Any) -> str:
        """Submit a job, without waiting for it to finish.

        Args:
            source: Name of the node at which the job is submitted.
            sink: Name of the node that receives the results.
            spec: Other keys of a `[[jobs]]` table, such as `estimate_s`. `shards` is required.

        Returns:
            The job's id, to be passed to `job`. With `count`, it is that of the job that is
            submitted now, or "" if the first arrives later.

        Raises:
            ScenarioError: If a name matches no node, or `spec` has an unknown key or a bad value.
        """
        entry = entry_of({"do": "submit", "from": source, "to": sink}, spec, self._mesh.start)
        return await self._perform(entry, is_bounded=False)

    async def publish(
        self, node: str, name: str, size_bytes: int = 100_000, *, urgent: bool = False
    ) -> bool:
        """Create a file on a node and publish it, as a camera does with a picture.

        Args:
            node: Name of the node.
            name: Name under which the file is published, such as `images/1.png`.
            size_bytes: Size of the file.
            urgent: Make the result of a standing job with `urgent_bytes` urgent for this file.

        Returns:
            False if the file does not exist, because the node is down or has no room for it. A
                camera would keep the file and offer it again later.

        Raises:
            ScenarioError: If `node` matches no node, or the name or size is invalid.
        """
        keys = {"name": name, "size_bytes": size_bytes, "urgent": urgent}
        return bool(await self.do("publish", source=node, **keys))

    async def publish_sky(self, /, node: str, *files: str, **keys: Any) -> None:
        """Publish a version of the sky, as `meshd elements --publish` does.

        The sites that it adds are in `names` at once. Their nodes start when it takes effect.

        Args:
            node: Name of the node that publishes.
            files: Files of orbital elements or ephemerides, next to the scenario.
            keys: Other keys of the action `publish-sky`, such as `effective` or `complete`.

        Raises:
            ScenarioError: If `meshd elements` would refuse the request, or the mesh has no orbits.
        """
        await self.do("publish-sky", source=node, files=files, **keys)

    async def standing(
        self, /, source: str, pattern: str, on: str | Sequence[str] = "", **spec: Any
    ) -> str:
        """Start a standing job, which runs on each file that some nodes publish from now on.

        Args:
            source: Name of the node that submits the job and receives its results.
            pattern: Selects files by their names, such as `images/*`.
            on: Names or patterns of the nodes that run the job on their own files. They may be left
                out if `spec` has a region in `over`.
            spec: Other keys of the action `standing`, such as `estimate_s`, `urgent_bytes` and
                `remove_files`. With `replace=True`, the job of this name gets a new program.

        Returns:
            The job's name, which its arrivals carry, or "" if `source` is down or its disk is full.

        Raises:
            ScenarioError: If a name matches no node, or `spec` has an unknown key or a bad value.
        """
        return await self.do("standing", source=source, pattern=pattern, on=on, **spec)

    async def packet(self, name: str) -> PacketOutcome:
        """Return the outcome of a packet so far: its arrival time and path, or why it was lost.

        Args:
            name: The id that `send` or `ping` returned.

        Raises:
            ScenarioError: If no packet has this id. The error is also a `RuntimeError`.
        """
        recorder = self._mesh.recorder
        sent = _find(recorder.sent, name, "packet", "`send` or `ping`")
        is_open = sent.arrived_at is None and not sent.lost
        if is_open and (name in recorder.died or recorder.swallowed):
            # Only a search of all nodes tells whether another copy of the packet has survived.
            return next(p for p in (await self._mesh.outcome()).packets if p.packet == name)
        return copy(sent)

    async def letter(self, name: str) -> LetterOutcome:
        """Return the outcome of a letter so far: when it arrived, and what its sender knows.

        A transfer counts as one letter, which arrives with its last part and fails with any part.

        Args:
            name: The id that `post` or `transfer` returned.

        Raises:
            ScenarioError: If no letter has this id.
        """
        letters = self._mesh.recorder.letters
        return self._transfers.outcome(name) or copy(_find(letters, name, "letter", "`post`"))

    async def job(self, name: str) -> JobOutcome:
        """Return the outcome of a job so far: its status and the state of each shard.

        Args:
            name: The id that `submit` returned.

        Raises:
            ScenarioError: If no job has this id. The error is also a `RuntimeError`.
        """
        _find(self._mesh.recorder.jobs, name, "job", "`submit`")
        return await self._mesh.job(JobId(name))

    async def answer(self, name: str) -> ServiceOutcome:
        """Return the outcome so far of a call to a service: its code, ledger and guardians.

        Args:
            name: The id that `do` returned for an action such as `ask-service`.

        Raises:
            ScenarioError: If no call has this id.
            InputError: "unsupported-action" under any driver but `heap`.
        """
        return _find(self._modelled("answer").service_callers.outcomes, name, "call", "`do`")

    def is_right(self, result: Arrival) -> bool:
        """Return whether a result is what its program makes of the shard's inputs, or of the file.

        A result with an error code is never right.

        Raises:
            ScenarioError: If it is the result of a shard whose job no running node has.
            InputError: "unsupported-action" under any driver but `heap`.
        """
        mesh = self._modelled("is_right")
        client = mesh.file_client if result.shard is None else mesh.job_client
        return client.is_right(result)

    def was_damaged(self, result: Arrival) -> bool:
        """Return whether `flip_bit` has hit the file or the output of a standing job's result.

        Raises:
            InputError: "unsupported-action" under any driver but `heap`.
        """
        return self._modelled("was_damaged").file_client.was_damaged(result)

    async def problems(self, station: str, node: str) -> list[KnownProblem]:
        """Return the problems of a node as far as a station has heard of them, as `doctor` does.

        A station that is down knows of none.

        Raises:
            ScenarioError: If a name matches no node.
            InputError: "unsupported-action" under any driver but `heap`.
        """
        host = self._host(station, "problems")
        subject = self._host(node, "problems").id
        now = host.local_time(self.now)
        return host.node.health.problems_of(subject, now) if host.node else []

    async def usage(self, node: str) -> NodeUsage:
        """Return the sizes of a node's database, of its blob store and of its tables in memory.

        Raises:
            ScenarioError: If `node` matches no node.
            InputError: "unsupported-action" under any driver but `heap`.
        """
        return usage_of(self._host(node, "usage"))

    async def work(self) -> int:
        """Return the number of events and effects of all nodes so far, which every rerun repeats.

        Raises:
            InputError: "unsupported-action" under any driver but `heap`.
        """
        return self._modelled("work").world.trace.count

    def _host(self, name: str, call: str) -> Host:
        world = self._modelled(call).world
        return world.host(select_nodes(self._runner.setting.selectable, name, "")[0])

    def measure(self, name: str, value: float | None) -> None:
        """Record a custom metric, which is reported with the run and can be used in `expect`.

        The run gets a warning if this replaces a built-in metric or an earlier value.

        Args:
            name: Name of the metric.
            value: Value of the metric, or None if there was nothing to measure.

        Raises:
            ScenarioError: If the value is not a number.
        """
        try:
            number = math.nan if value is None else float(value)
        except TypeError, ValueError:
            message = f"cannot measure {name!r}: {reprlib.repr(value)} is not a number"
            raise ScenarioError(message) from None
        self._runner.measure(str(name), number, calling_line())

    def plot(
        self,
        panel: str,
        label: str,
        points: Iterable[tuple[RunTime, float]],
        style: CurveStyle = "line",
    ) -> None:
        """Add a curve to the overview figure, whose panels share the time axis of the run.

        Args:
            panel: The title of the curve's panel. Panels appear in the order of their first curves.
            label: The curve's name in the legend.
            points: Pairs of a time since the start and a value, in any order.
            style: `line`, `dots`, `losses` for red crosses, or `bound` for a dashed line.

        Raises:
            ScenarioError: If the style is unknown, or a point is not a time and a number.
        """
        if style not in (styles := get_args(CurveStyle)):
            raise ScenarioError(f"cannot plot {label!r}: style must be one of {', '.join(styles)}")
        curve: list[tuple[Instant, float]] = []
        for point in points:
            try:
                at, value = point
                curve.append((instant_of(at, self._mesh.start), float(value)))
            except TypeError, ValueError, ScenarioError:
                problem = f"{reprlib.repr(point)} is not a pair of a time and a number"
                raise ScenarioError(f"cannot plot {label!r}: {problem}") from None
        curve.sort(key=lambda point: point[0])
        self._runner.curves.append(Curve(str(panel), str(label), style, tuple(curve)))

    def mark(self, label: str, lasting: TimeSpan = 0) -> None:
        """Label the present instant, or a period that begins now, in the overview figure.

        Raises:
            ScenarioError: If `lasting` is negative or is not a duration.
        """
        if span_ns(lasting) < 0:
            raise ScenarioError(f"cannot mark {label!r}: `lasting` must not be negative")
        self._runner.marks.append(Mark(str(label), self.now, self.now + span_ns(lasting)))

    def claim(self, holds: bool, what: str) -> None:
        """Assert a condition. If it is false the run continues, but is reported as failed.

        Args:
            holds: The condition.
            what: A description of the condition, for the terminal and the report.

        Raises:
            ScenarioError: If the arguments are swapped, with which any claim would hold.
        """
        if _are_swapped(holds, what):
            raise ScenarioError(f"the condition comes first: write claim(CONDITION, {holds!r})")
        if holds:
            self._runner.held_claims[str(what)] += 1
        else:
            self._runner.failed_claims.append(str(what))


def _are_swapped(holds: object, what: object) -> bool:
    return isinstance(holds, str) and isinstance(what, bool | np.bool_)


def _find[T](items: Mapping[Any, T], name: str, what: str, calls: str) -> T:
    """Return the packet, letter or job with this id, which one of the methods `calls` returns."""
    if not isinstance(name, str) or name not in items:
        raise UnknownId(f"no {what} has the id {name!r}; pass the id that {calls} returned")
    return items[name]


def _switches(scenario: Scenario, **given: bool | None) -> dict[str, bool]:
    """Check the switches of `random_faults`, and fill in their defaults."""
    for key, value in given.items():
        if value not in (True, False, None):
            raise ScenarioError(f"`{key}` must be True or False, not {value!r}")
    # A saved call lacks a keyword only if its release did not have that keyword yet.
    default = PurePath(scenario.script).name != CALLS_FILE
    return {key: default if value is None else value for key, value in given.items()}
