"""Generation of the faults that `recover` does not undo, and of what users ask of their jobs.

Random timing seldom hits the short windows in which a lost disk matters, so some seeds also get an
aimed sequence: a job, and faults that are timed against it. Each dimension has its own random
stream, and is therefore independent of the others and of the shape of the mesh.
"""

from collections import Counter
from collections.abc import Callable
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from meshd.scheduler.jobs.coordinator.split import CHILD_SHARDS_MAX
from protocols.types import SECOND
from sim.engine.random_streams import random_stream
from sim.faults.registry import FaultScope, format_seconds
from sim.fuzz.topologies import RandomTopology
from sim.scenario.actions import (
    Action,
    Bootstrap,
    Cancel,
    Destroy,
    Drain,
    Falsify,
    Kill,
    Outage,
    Pause,
    Post,
    Retry,
    Revoke,
    Start,
    Submit,
    Wipe,
)
from sim.scenario.schedule import HOLDER
from sim.scenario.schema import NodeRules

LASTING_FAULTS = ("permanent loss", "lost disk", "revocation", "late joiner", "drain")
"""The names under which the faults of this module are counted, besides those of the registry."""

BUSY_MEMBERS_MAX = 7
"""Largest mesh that gets a backlog, streams or served models. In one of 12 they take ten times as
long as a typical seed.
"""

DEADLINE_S = 3_600.0
"""Deadline of every generated job, which no run reaches."""

LATE_BACKLOG = "late backlog"
"""Name of the job that a drained node must help with once all faults have ended."""

SECOND_WAVE = "second wave"
"""Name of the job whose sink is wiped between its first results and its last."""

LATE_JOBS = (LATE_BACKLOG, SECOND_WAVE)
"""Names of the jobs that have shards queued when the faults end, and so need more time."""


class LastingFaults:
    """Adds permanent faults, users' requests and aimed sequences to the scenario of one seed.

    Args:
        jobs: The jobs that the seed has so far.
        faults: The count of each kind of fault, to which the new faults are added.
        node: The nodes' settings.
    """

    def __init__(
        self,
        mesh: RandomTopology,
        scope: FaultScope,
        jobs: tuple[Submit, ...],
        faults: Counter[str],
        node: NodeRules,
    ) -> None:
        self._mesh = mesh
        self._scope = scope
        self._faults = faults
        self._node = node
        self.jobs = list(jobs)
        self.timeline: list[Action] = []
        self.asleep: tuple[str, ...] = ()
        """The nodes that join late."""
        self.gone: set[str] = set()
        """The nodes that are destroyed or revoked. The others stay connected without them."""

    @property
    def has_backlog(self) -> bool:
        """Whether much work is left when the faults end. Batteries slow an early backlog down."""
        slow = LATE_JOBS if self._node.craft == "none" else (*LATE_JOBS, "backlog")
        return any(job.name in slow for job in self.jobs)

    def draw(self, seed: int) -> None:
        """Decide for each dimension whether the seed has it, and generate those that it has."""
        dimensions: dict[str, tuple[float, Callable[[Random], None]]] = {
            "absent guardian": (0.15, self._absent_guardian),
            "dismissed guardian": (0.10, self._dismissed_guardian),
            "blank guardian": (0.04, self._blank_guardian),
            "lone submission": (0.08, self._lone_submission),
            "changed input": (0.08, self._changed_input),
            "lost input": (0.04, self._lost_input),
            "colliding ids": (0.10, self._colliding_ids),
            "lost sink": (0.05, self._lost_sink),
            "wiped sink": (0.05, self._wiped_sink),
            "outvoted node": (0.05, self._outvoted_node),
            "backlog": (0.06, self._backlog),
            "late backlog": (0.15, self._late_backlog),
            "split job": (0.20, self._split_job),
            "permanent loss": (0.12, self._permanent_loss),
            "lost disk": (0.15, self._lost_disk),
            "revocation": (0.20, self._revocation),
            "stale folder": (0.50, self._stale_folder),
            "late joiner": (0.15, self._late_joiner),
            "drain": (0.15, self._drain),
            "bootstrap": (0.25, self._bootstrap),
            "varying outputs": (0.30, self._varying_outputs),
            "guardians": (0.20, self._guardians),
            "strict": (0.20, self._strict),
            "requests": (0.25, self._requests),
        }
        for name, (probability, generate) in dimensions.items():
            rng = random_stream(seed, "lasting", name)
            if rng.random() < probability:
                generate(rng)

    # --- single faults --------------------------------------------------------------------------

    def _permanent_loss(self, rng: Random) -> None:
        for name in self._expendable(rng)[:1]:
            self._destroy(name, self._time_s(rng))

    def _lost_disk(self, rng: Random) -> None:
        """Wipe one or two disks. Each node posts to one stream of letters before and after."""
        for _ in range(rng.choice((1, 1, 2))):
            name, other = rng.sample(self._scope.names, 2)
            at_s = self._time_s(rng)
            self._wipe(rng, name, at_s)
            letter = Post(source=name, destination=other, stream="kept")
            times_s = (at_s - 4, at_s - 3, min(at_s + 11, self._scope.finish_s))
            self.timeline += [replace(letter, at=format_seconds(each)) for each in times_s]

    def _revocation(self, rng: Random) -> None:
        """Revoke a node, usually while a job that it has submitted is running."""
        for name in self._expendable(rng)[:1] if self._node.operators else ():
            at_s = self._time_s(rng)
            if rng.random() < 0.7:
                self._submit(rng, "doomed", at_s - 3, source=name, estimate_s=20.0)
            self.gone.add(name)
            self._add("revocation", Revoke(nodes=(name,)), at_s)

    def _stale_folder(self, rng: Random) -> None:
        """Revoke from an old copy of the operator's folder, as a revocation spreads or later."""
        for index, action in enumerate(self.timeline):
            if isinstance(action, Revoke):
                delay = _seconds(rng, 0.001, rng.choice((0.1, 20)))
                self.timeline[index] = replace(action, stale_after=delay)

    def _late_joiner(self, rng: Random) -> None:
        name = rng.choice(self._scope.names)
        self.asleep = tuple(sorted({*self.asleep, name}))
        self._add("late joiner", Start(nodes=(name,)), self._time_s(rng, before_s=20))

    def _drain(self, rng: Random) -> None:
        drain = Drain(nodes=(rng.choice(self._scope.names),), lasting=_seconds(rng, 1, 20))
        self._add("drain", drain, self._time_s(rng))

    def _bootstrap(self, rng: Random) -> None:
        names = self._scope.names
        self.timeline.append(Bootstrap(nodes=names, destination=rng.choice(names), at="0.5s"))

    # --- jobs -----------------------------------------------------------------------------------

    def _varying_outputs(self, rng: Random) -> None:
        """Let the outputs of all jobs differ between runs, except where runs must agree."""
        self.jobs = [replace(job, varying=job.verify == "none") for job in self.jobs]

    def _guardians(self, rng: Random) -> None:
        self.jobs = [replace(job, guardians=rng.choice((0, 1, 3, 5))) for job in self.jobs]

    def _strict(self, rng: Random) -> None:
        self.jobs = [replace(job, strict=rng.choice(("", "2s", "20s"))) for job in self.jobs]

    def _requests(self, rng: Random) -> None:
        """Cancel some jobs soon after their submission. Retry most of those."""
        for job in self.jobs:
            at_s = parse_duration(job.at) / SECOND + rng.uniform(0.05, 2 * job.estimate_s + 0.1)
            for request, probability in ((Cancel, 0.7), (Retry, 0.7)):
                if rng.random() < probability and at_s < self._scope.finish_s:
                    self.timeline.append(request(job=job.name, at=format_seconds(at_s)))
                    at_s += rng.uniform(0.1, 12.0)

    def _backlog(self, rng: Random) -> None:
        """Give every node a minute of work, while one node joins, is drained or restarts."""
        if len(self._scope.names) > BUSY_MEMBERS_MAX:
            return
        shards = 7 * len(self._scope.names)
        source, name = rng.sample(self._scope.names, 2)
        at_s = rng.uniform(8, 11)
        self._submit(rng, "backlog", at_s, source=source, shards=shards, estimate_s=8.0)
        back_s = rng.uniform(14, 25)
        match rng.choice(("late joiner", "drain", "crash")):
            case "late joiner":
                self.asleep = tuple(sorted({*self.asleep, name}))
                self._add("late joiner", Start(nodes=(name,)), back_s)
            case "drain":
                self._add("drain", Drain(nodes=(name,), lasting=format_seconds(back_s - 7)), 7)
            case _:
                self._add("crash", Kill(nodes=(name,), lasting=format_seconds(back_s - 7)), 7)

    def _late_backlog(self, rng: Random) -> None:
        """Queue a minute of work in a small mesh, just before a drain and all other faults end.

        No fault can then excuse the drained node for staying idle.
        """
        names = [name for name in self._scope.names if name not in self.gone]
        if not 2 <= len(names) <= 5 or self._mesh.shape in ("sky", "lattice"):
            return
        source, drained = rng.sample(names, 2)
        end_s = self._scope.finish_s
        shards = 7 * (len(names) - 1)
        self._submit(rng, LATE_BACKLOG, end_s - 1.5, source=source, shards=shards, estimate_s=8.0)
        self._add("drain", Drain(nodes=(drained,), lasting="3s"), end_s - 3)

    def _split_job(self, rng: Random) -> None:
        """Submit a job that is too large for one coordinator. Only a lattice splits jobs."""
        if self._mesh.shape == "lattice":
            at_s = self._time_s(rng, before_s=20)
            self._submit(rng, "split", at_s, shards=CHILD_SHARDS_MAX + 1, estimate_s=0.005)

    # --- aimed sequences ------------------------------------------------------------------------

    def _absent_guardian(self, rng: Random) -> None:
        """Cut a guardian off while the other two commit a job, then lose the leader for good.

        A first job makes the leader rely on the guardians that have just answered for it. The
        outage outlasts the 30 s for which relays hold the leader's last messages.
        """
        for origin, near, far in self._cabled_trios(rng)[:1]:
            at_s = self._time_s(rng, before_s=45)
            # Only nodes that accept work become guardians.
            if others := tuple(n for n in self._scope.names if n not in (origin, near, far)):
                self._add("drain", Drain(nodes=others, lasting="16s"), at_s - 6)
            self._submit(rng, "first", at_s - 1.5, source=origin, estimate_s=8.0)
            self._add("isolate one", Outage(nodes=(far,), lasting="42s"), at_s + 3)
            self._submit(rng, "second", at_s + 3.05, source=origin, estimate_s=15.0)
            self._destroy(origin, at_s + 3 + rng.uniform(7.5, 10))

    def _dismissed_guardian(self, rng: Random) -> None:
        """Cut a guardian off before it hears of its promotion, then lose the leader for good.

        The guardian must get the job while the other is cut off, so both are the leader's
        neighbours. The outage is long enough for that guardian to delete the job.
        """
        for origin, near, far in self._cabled_trios(rng, is_fork=True)[:1]:
            at_s = self._scope.finish_s - 50
            if others := tuple(n for n in self._scope.names if n not in (origin, near, far)):
                self._add("drain", Drain(nodes=others, lasting="8s"), at_s - 4)
            self._add("isolate one", Outage(nodes=(near,), lasting="0.2s"), at_s)
            self._submit(rng, "promoted", at_s, source=origin, estimate_s=20.0)
            cut_s = at_s + rng.uniform(0.1, 0.3)
            self._add("isolate one", Outage(nodes=(far,), lasting="48s"), cut_s)
            self._destroy(origin, at_s + rng.uniform(2, 3))

    def _cabled_trios(self, rng: Random, *, is_fork: bool = False) -> list[tuple[str, str, str]]:
        """Return the paths of two cables that begin at a node which the mesh can do without.

        Args:
            is_fork: Whether both cables begin at that node instead.
        """
        import networkx as nx  # imported late, or every command would wait for it

        cables = nx.Graph(cable.between for cable in self._mesh.fields.get("cables", ()))
        return [
            (origin, near, far)
            for origin in (self._expendable(rng) if cables else ())
            for near in sorted(cables.adj.get(origin, ()))
            for far in sorted(cables[origin if is_fork else near])
            if far not in (origin, near)
        ]

    def _blank_guardian(self, rng: Random) -> None:
        """Let one guardian miss a job's end, and meet only a wiped one when it returns."""
        origin = rng.choice(self._scope.names)
        at_s = self._scope.begin_s
        self._submit(rng, "ended", at_s - 2, source=origin, estimate_s=30.0)
        behind, *others = self._likely_guardians(rng, origin)[::-1]
        self._add("isolate one", Outage(nodes=(behind,), lasting="37s"), at_s)
        self.timeline.append(Cancel(job="ended", at=format_seconds(at_s + 1)))
        self._add("crash", Kill(nodes=(origin,)), at_s + 2)
        for name in others:
            self._add("lost disk", Wipe(nodes=(name,)), at_s + 35)

    def _lone_submission(self, rng: Random) -> None:
        """Submit a job at a node that is cut off, and lose that node's disk before it returns."""
        origin = rng.choice(self._scope.names)
        at_s = self._time_s(rng, before_s=30)
        submit_s = at_s + rng.uniform(0.1, 18)
        self._add("isolate one", Outage(nodes=(origin,), lasting="30s"), at_s)
        self._submit(rng, "alone", submit_s, source=origin, estimate_s=12.0)
        self._wipe(rng, origin, submit_s + rng.uniform(7.5, 11))

    def _changed_input(self, rng: Random) -> None:
        """Have a checkpointed shard's input produced again while the job's coordinator changes."""
        origin = rng.choice(self._scope.names)
        at_s = self._time_s(rng, before_s=35)
        job = self._submit(rng, "sample", at_s, source=origin, estimate_s=6.0)
        self.jobs[-1] = replace(job, shards=2, gather=True, varying=True, checkpoint_s=1.0)
        frozen_s = at_s + rng.uniform(8.5, 11.5)
        others = tuple(name for name in self._scope.names if name != origin)
        self._add("pause", Pause(nodes=others, lasting=_seconds(rng, 6.5, 8)), frozen_s)
        crash = Kill(nodes=(origin,), lasting=_seconds(rng, 1, 20))
        self._add("crash", crash, frozen_s + rng.uniform(7, 13))

    def _lost_input(self, rng: Random) -> None:
        """Crash the node that runs a second stage, and that probably holds its input too."""
        origin = rng.choice(self._scope.names)
        at_s = self._time_s(rng, before_s=40)
        self._add("drain", Drain(nodes=(origin,), lasting="12s"), at_s - 1)
        job = self._submit(rng, "two stages", at_s, source=origin, estimate_s=6.0)
        self.jobs[-1] = replace(job, stages=2)
        self._add("crash of a holder", Kill(nodes=HOLDER), at_s + rng.uniform(8, 11))

    def _colliding_ids(self, rng: Random) -> None:
        """Submit two different jobs with one id at two nodes, while the first is still running."""
        at_s = self._time_s(rng, before_s=10)
        for number, origin in enumerate(rng.sample(self._scope.names, 2)):
            job = self._submit(rng, f"nightly {number}", at_s, source=origin, estimate_s=9.0)
            self.jobs[-1] = replace(job, id="nightly")
            at_s += rng.choice((0.0, rng.uniform(0.1, 8)))

    def _lost_sink(self, rng: Random) -> None:
        """Lose the sink of a job for good, when it has some of the results."""
        for sink in self._expendable(rng)[:1]:
            at_s = self._time_s(rng, before_s=25)
            shards = len(self._scope.names) + 1
            job = self._submit(rng, "orphan", at_s, shards=shards, estimate_s=4.0)
            self.jobs[-1] = replace(job, sink=sink)
            self._destroy(sink, at_s + rng.uniform(1, 7))

    def _wiped_sink(self, rng: Random) -> None:
        """Wipe a sink that has the first results of a job, long before the last one exists."""
        if len(self._scope.names) > BUSY_MEMBERS_MAX or self._node.craft != "none":
            return  # A battery does not have the energy for this job within the run.
        end_s = self._scope.finish_s
        shards = 2 * len(self._scope.names)
        job = self._submit(rng, SECOND_WAVE, end_s - 48, shards=shards, estimate_s=44.0)
        self._add("lost disk", Wipe(nodes=(job.sink,), lasting="0.5s"), end_s - 1)

    def _outvoted_node(self, rng: Random) -> None:
        """Let a node falsify its results while it runs shards of a verified job."""
        if len(self._scope.names) >= 4:
            at_s = self._time_s(rng, before_s=15)
            job = self._submit(rng, "verified", at_s, shards=3, estimate_s=1.0)
            self.jobs[-1] = replace(job, verify="dup")
            self._add("wrong results", Falsify(nodes=(job.source,), lasting="10s"), at_s)

    # --- building blocks ------------------------------------------------------------------------

    def _time_s(self, rng: Random, before_s: float = 0) -> float:
        """Return a random time for a fault, at least `before_s` before all faults end."""
        return rng.uniform(self._scope.begin_s, self._scope.finish_s - before_s)

    def _expendable(self, rng: Random) -> list[str]:
        """Return the nodes without which the others stay connected, in random order.

        Sinks come last, because a run that loses one takes two minutes longer. The cities under a
        constellation are left out, because it takes two of their passes to notice their loss.
        """
        cities = self._mesh.fields["stations"] if self._mesh.shape == "sky" else ()
        names = [name for name in self._scope.names if name not in self.gone]
        rng.shuffle(names)
        names = [name for name in names if name not in cities]
        names.sort(key=lambda name: any(job.sink == name for job in self.jobs))
        return [name for name in names if self._mesh.is_connected_without({*self.gone, name})]

    def _likely_guardians(self, rng: Random, origin: str) -> list[str]:
        """Return the two nodes that are the fewest hops from a job's origin, nearest first."""
        import networkx as nx  # imported late, or every command would wait for it

        hops = nx.shortest_path_length(nx.Graph(self._scope.edges), origin)
        return sorted(sorted(hops), key=lambda name: (hops[name], rng.random()))[1:3]

    def _add(self, fault: str, action: Action, at_s: float) -> None:
        self._faults[fault] += 1
        self.timeline.append(replace(action, at=format_seconds(at_s)))

    def _destroy(self, name: str, at_s: float) -> None:
        self.gone.add(name)
        self._add("permanent loss", Destroy(nodes=(name,)), at_s)

    def _wipe(self, rng: Random, name: str, at_s: float) -> None:
        self._add("lost disk", Wipe(nodes=(name,), lasting=_seconds(rng, 0.5, 10)), at_s)

    def _submit(
        self,
        rng: Random,
        name: str,
        at_s: float,
        *,
        estimate_s: float,
        source: str = "",
        shards: int = 1,
    ) -> Submit:
        """Add a job with small files. Its sink is, if possible, neither its origin nor gone."""
        source = source or rng.choice(self._scope.names)
        sinks = [each for each in self._scope.names if each not in {*self.gone, source}]
        job = Submit(
            source=source,
            sink=rng.choice(sinks or [source]),
            name=name,
            shards=shards,
            estimate_s=estimate_s,
            deadline_s=DEADLINE_S,
            model_bytes=1_000,
            input_bytes=100,
            at=format_seconds(at_s),
        )
        self.jobs.append(job)
        return job


def _seconds(rng: Random, least_s: float, most_s: float) -> str:
    return format_seconds(rng.uniform(least_s, most_s))
