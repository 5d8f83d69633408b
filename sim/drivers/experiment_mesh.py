"""`ExperimentMesh`, through which a Python experiment controls a run under any driver."""

from __future__ import annotations

from typing import Any, TypeAlias, get_args

from meshd.base.names import did_you_mean
from meshd.orbits.sky import parse_duration
from protocols.errors import MeshError
from protocols.types import SECOND, Instant
from sim.drivers.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import JobOutcome, PacketOutcome
from sim.scenario.actions import (
    Action,
    Heal,
    Kill,
    Outage,
    Partition,
    Ping,
    Restart,
    Restore,
    Send,
    Skew,
    Start,
    Submit,
    TemporaryAction,
)
from sim.scenario.errors import ScenarioError
from sim.scenario.schedule import resolve_nodes

TimeSpan: TypeAlias = float | str
"""A duration, either as a number of seconds or as text such as `90s`."""


class ExperimentMesh:
    """The simulated mesh, as it is passed to a script's `async def experiment(mesh)`.

    Time advances only in `run_for` and `run_until`; every other method acts at the current time.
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

    async def send(self, source: str, destination: str, size_bytes: int = 256) -> str:
        """Send a packet with a lifetime of 60 s, without waiting for it to arrive.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the payload.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node.
        """
        return await self.do(Send(source=source, destination=destination, size_bytes=size_bytes))

    async def ping(self, source: str, destination: str) -> str:
        """Send an echo request, without waiting. It counts as arrived when the reply is back.

        Args:
            source: Name of the node that sends the request.
            destination: Name of the node that replies.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node.
        """
        return await self.do(Ping(source=source, destination=destination))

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
        for word in spec:
            if word not in Submit.__struct_fields__:
                hint = did_you_mean(word, Submit.__struct_fields__)
                raise ScenarioError(f"a job has no {word!r}{hint}")
        return await self.do(Submit(source=source, sink=sink, **spec))

    async def packet(self, name: str) -> PacketOutcome:
        """Return the outcome of a packet so far: its arrival time and path, or why it was lost.

        Args:
            name: The id that `send` or `ping` returned.

        Raises:
            RuntimeError: If no packet has this id.
        """
        packets = (await self._mesh.outcome()).packets
        return next(packet for packet in packets if packet.packet == name)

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
        self._runner.measured[name] = float(value)

    def claim(self, holds: bool, what: str) -> None:
        """Assert a condition. If it is false the run continues, but is reported as failed.

        Args:
            holds: The condition.
            what: A description of the condition, which is reported if it is false.
        """
        if not holds:
            self._runner.failed_claims.append(what)


def _ns(length: TimeSpan) -> int:
    if not isinstance(length, str):
        return round(length * SECOND)
    try:
        return parse_duration(length)
    except MeshError as error:
        raise ScenarioError(error.message) from None
