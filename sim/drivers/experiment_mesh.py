"""`ExperimentMesh`, through which a Python experiment controls a run under any driver."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from typing import Any, TypeAlias, TypeVar, get_args

import msgspec
import numpy as np

from meshd.base.names import did_you_mean
from meshd.orbits.sky import parse_duration
from protocols.errors import MeshError
from protocols.types import SECOND, Instant, PacketId
from sim.drivers.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import Arrival, JobOutcome, LetterOutcome, PacketOutcome
from sim.scenario.actions import (
    Action,
    Heal,
    Kill,
    Outage,
    Partition,
    Ping,
    Post,
    Publish,
    Restart,
    Restore,
    Send,
    Skew,
    Standing,
    Start,
    Submit,
    TemporaryAction,
)
from sim.scenario.errors import ScenarioError
from sim.scenario.schedule import resolve_nodes

A = TypeVar("A", bound=Action)

TimeSpan: TypeAlias = float | str
"""A duration, either as a number of seconds or as text such as `90s`."""


class ExperimentMesh:
    """The simulated mesh, as it is passed to a script's `async def experiment(mesh)`.

    Time advances only in `run_for`, `run_until` and `next_arrival`; all else acts at once.
    Durations are seconds, or text such as "90s". Nodes are given by name or by a wildcard pattern
    such as `iridium-4-*`. Where one node is needed, a pattern selects its first match.
    """

    def __init__(self, runner: ScenarioRunner) -> None:
        self._runner = runner
        self._mesh = runner.mesh
        self.seed = runner.mesh.seed
        """The random seed of this run."""
        self.names = runner.setting.names
        """Names of all nodes of the mesh, or only of its stations with `whole = "reached"`."""
        self.parameters = dict(runner.scenario.parameters or {})
        """The scenario's `parameters`, by name."""
        self.stations = runner.setting.stations
        """Names of the ground stations, or of all nodes if the mesh has no ground station."""
        self.plan = runner.setting.plan
        """The contact plan; None with `whole = "reached"`, or if only cables join the nodes."""
        self.duration_s = runner.scenario.duration_ns / SECOND
        """The length of the scenario, in seconds."""

    @property
    def now(self) -> Instant:
        """The current mission time, in nanoseconds since the Unix epoch."""
        return self._mesh.now

    @property
    def now_s(self) -> float:
        """The time since the start of the scenario, in seconds."""
        return (self._mesh.now - self._mesh.start) / SECOND

    async def run_until(self, at: TimeSpan) -> None:
        """Advance to a given time, performing the scenario's scheduled actions on the way.

        Args:
            at: The time since the start of the scenario, in seconds or as text such as "90s".

        Raises:
            ScenarioError: If `at` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        await self._runner.run_until(self._mesh.start + _ns(at))

    async def run_for(self, length: TimeSpan) -> None:
        """Advance by a duration, performing the scenario's scheduled actions on the way.

        Args:
            length: The duration, in seconds or as text such as "90s".

        Raises:
            ScenarioError: If `length` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        await self._runner.run_until(self._mesh.now + _ns(length))

    async def next_arrival(self, within: TimeSpan | None = None) -> Arrival | None:
        """Advance until a packet, a letter or a result arrives, and return that arrival.

        Each arrival is returned once, in order. One that happened while the script advanced time in
        another way is returned at once. The result of a job counts as arrived when its coordinator
        learns that the sink has stored it.

        Args:
            within: The longest time to wait. By default, wait until the end of the scenario.

        Returns:
            The arrival, or None if the time has passed without one.

        Raises:
            ScenarioError: If `within` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        until = self._runner.scenario.end if within is None else self.now + _ns(within)
        await self._runner.run_until(max(until, self.now), stops_at_arrival=True)
        arrivals = self._mesh.recorder.arrivals
        return arrivals.popleft() if arrivals else None

    async def do(self, action: Action) -> str:
        """Perform any timeline action now.

        Args:
            action: An action from `sim.scenario.actions`. A fault with `lasting` (the key `for`)
                ends by itself after that time. `at` does not apply: call `run_until` first.

        Returns:
            The id of the packet or job that the action created, or "".

        Raises:
            ScenarioError: If a name or pattern matches no node, or an outage has a `warning`.
            InputError: "unsupported-action" if the driver does not support the action.
        """
        if isinstance(action, Outage) and action.warning:
            advice = "do an Announce first, and the Outage when its time has come"
            raise ScenarioError(f"an outage that begins now cannot have a warning: {advice}")
        resolved = resolve_nodes(action, self._runner.setting.selectable)
        if isinstance(resolved, get_args(TemporaryAction)) and resolved.lasting:
            self._runner.schedule(self.now + _ns(resolved.lasting), resolved.undo())
        return await self._runner.act(resolved)

    async def start(self, *nodes: str) -> None:
        """Start nodes that the scenario lists in `node.asleep`.

        Args:
            nodes: Names or patterns of nodes that are not running.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Start(nodes=nodes))

    async def kill(self, *nodes: str) -> None:
        """Crash nodes, which lose all state that is not on disk.

        Args:
            nodes: Names or patterns of the nodes to crash.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Kill(nodes=nodes))

    async def restart(self, *nodes: str) -> None:
        """Restart crashed nodes from the state on their disks.

        Args:
            nodes: Names or patterns of the nodes to restart.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Restart(nodes=nodes))

    async def partition(self, *nodes: str) -> None:
        """Silently drop all frames between the given nodes and the other nodes, until `heal`.

        Args:
            nodes: Names or patterns of the nodes on one side of the partition.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Partition(nodes=nodes))

    async def heal(self) -> None:
        """End every partition, outage and cut."""
        await self.do(Heal())

    async def outage(self, *nodes: str) -> None:
        """Isolate each given node from all other nodes, until `restore` or `heal`.

        Args:
            nodes: Names or patterns of the nodes to isolate.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Outage(nodes=nodes))

    async def restore(self, *nodes: str) -> None:
        """End the outage of nodes.

        Args:
            nodes: Names or patterns of nodes that `outage` has isolated.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Restore(nodes=nodes))

    async def skew(self, *nodes: str, by: str) -> None:
        """Offset the clocks of nodes from the true time.

        Args:
            nodes: Names or patterns of the nodes.
            by: The offset as text. With "-5s" the clocks are 5 s behind; "0s" removes the offset.

        Raises:
            ScenarioError: If a name or pattern matches no node.
            MeshError: If `by` is not a duration.
        """
        await self.do(Skew(nodes=nodes, by=by))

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
        keys = {"size_bytes": size_bytes, "lifetime": _text(lifetime), "durable": durable}
        return await self.do(_action(Send, source=source, destination=destination, **keys))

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
        return await self.do(Ping(source=source, destination=destination, lifetime=_text(lifetime)))

    async def post(
        self,
        source: str,
        destination: str,
        size_bytes: int = 256,
        *,
        stream: str = "",
        lifetime: TimeSpan = "1h",
    ) -> str:
        """Post a letter, which is kept on disk and retransmitted until it arrives or expires.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the body.
            stream: Name of a stream whose letters are delivered in order; "" for no ordering.
            lifetime: Time after which the letter expires.

        Returns:
            The letter's id, to be passed to `letter`.

        Raises:
            ScenarioError: If a name matches no node, or the size or lifetime is invalid.
        """
        keys = {"size_bytes": size_bytes, "stream": stream, "lifetime": _text(lifetime)}
        return await self.do(_action(Post, source=source, destination=destination, **keys))

    async def submit(self, source: str, sink: str, **spec: Any) -> str:
        """Submit a job, without waiting for it to finish.

        Args:
            source: Name of the node at which the job is submitted.
            sink: Name of the node that receives the results.
            spec: Other keys of a `[[jobs]]` table, such as `estimate_s`. `shards` is required.

        Returns:
            The job's id, to be passed to `job`.

        Raises:
            ScenarioError: If a name matches no node, or `spec` has an unknown key.
        """
        _check_keys(spec, Submit, "a job")
        plain = {key: _without_numpy(value) for key, value in spec.items()}
        return await self.do(Submit(source=source, sink=sink, **plain))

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
            False if the file does not exist, because the node is down or its disk is full.

        Raises:
            ScenarioError: If `node` matches no node, or the name or size is invalid.
        """
        action = _action(Publish, source=node, name=name, size_bytes=size_bytes, urgent=urgent)
        return bool(await self.do(action))

    async def standing(
        self, source: str, pattern: str, on: str | Sequence[str], **spec: Any
    ) -> str:
        """Start a standing job, which runs on each file that some nodes publish from now on.

        Args:
            source: Name of the node that submits the job and receives its results.
            pattern: Selects files by their names, such as `images/*`.
            on: Names or patterns of the nodes that run the job on their own files.
            spec: Other keys of the action `standing`, such as `estimate_s` and `urgent_bytes`.

        Returns:
            The job's name, which its arrivals carry, or "" if `source` is down or its disk is full.

        Raises:
            ScenarioError: If a name matches no node, or `spec` has an unknown key or a bad value.
        """
        _check_keys(spec, Standing, "a standing job")
        return await self.do(_action(Standing, source=source, pattern=pattern, on=on, **spec))

    async def packet(self, name: str) -> PacketOutcome:
        """Return the outcome of a packet so far: its arrival time and path, or why it was lost.

        Args:
            name: The id that `send` or `ping` returned.

        Raises:
            RuntimeError: If no packet has this id.
        """
        packets = (await self._mesh.outcome()).packets
        return next(packet for packet in packets if packet.packet == name)

    async def letter(self, name: str) -> LetterOutcome:
        """Return the outcome of a letter so far: when it arrived, and what its sender knows.

        Args:
            name: The id that `post` returned.

        Raises:
            ScenarioError: If no letter has this id.
        """
        letter = self._mesh.recorder.letters.get(PacketId(name))
        if letter is None:
            raise ScenarioError(f"no letter has the id {name!r}; pass the id that `post` returned")
        return copy(letter)

    async def job(self, name: str) -> JobOutcome:
        """Return the outcome of a job so far: its status and the state of each shard.

        Args:
            name: The id that `submit` returned.

        Raises:
            RuntimeError: If no job has this id.
        """
        return next(job for job in (await self._mesh.outcome()).jobs if job.job == name)

    def measure(self, name: str, value: float) -> None:
        """Record a custom metric, which is reported with the run and can be used in `expect`.

        Args:
            name: Name of the metric.
            value: Value of the metric. It replaces any earlier value with the same name.
        """
        self._runner.measured[str(name)] = float(value)

    def claim(self, holds: bool, what: str) -> None:
        """Assert a condition. If it is false the run continues, but is reported as failed.

        Args:
            holds: The condition.
            what: A description of the condition, which is reported if it is false.
        """
        self._runner.claims += 1
        if not holds:
            self._runner.failed_claims.append(str(what))


def _check_keys(spec: dict[str, Any], kind: type[Action], what: str) -> None:
    for word in spec:
        if word not in kind.__struct_fields__:
            raise ScenarioError(
                f"{what} has no {word!r}{did_you_mean(word, kind.__struct_fields__)}"
            )


def _action(kind: type[A], **fields: Any) -> A:
    """Create an action, and check its values as those of a scenario's file are checked."""
    try:
        return msgspec.convert(msgspec.to_builtins(kind(**fields), enc_hook=_number), kind)
    except msgspec.ValidationError as error:
        raise ScenarioError(f"cannot {kind.__struct_config__.tag}: {error}") from None


def _without_numpy(value: Any) -> Any:
    """Return one of NumPy's scalars as Python's own type, and any other value unchanged."""
    return value.item() if isinstance(value, np.generic) else value


def _number(value: Any) -> Any:
    """Convert a NumPy scalar, which scripts often compute, to the Python number that it holds."""
    return value.item() if isinstance(value, np.generic) else str(value)


def _text(length: TimeSpan) -> str:
    """Return a duration as the text that an action takes."""
    if (length_ns := _ns(length)) < 0:
        raise ScenarioError(f"a duration cannot be negative, but {length} is")
    return f"{length_ns // SECOND}.{length_ns % SECOND:09}s"


def _ns(length: TimeSpan) -> int:
    if not isinstance(length, str):
        return round(length * SECOND)
    try:
        return parse_duration(length)
    except MeshError as error:
        raise ScenarioError(error.message) from None
