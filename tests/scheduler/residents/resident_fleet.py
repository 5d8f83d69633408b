"""A simulated station "a" with two nodes "b" and "c", for the tests of resident programs."""

from dataclasses import replace
from itertools import count
from typing import Any

from msgspec import msgpack

from meshd.core import RequestAnswered, RequestMade
from meshd.core.answers import RequestRefusal
from meshd.core.residents import ResidentNodeView, StartResident
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.residents.copy_rows import CopyRow
from protocols.jobspec import File, JobSpec, Limits, ResidentSpec, ShardSpec
from protocols.types import SECOND
from sim.engine.modelled_residents import ResidentBehaviour, resident_command
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import LIGHT

COMMANDS = WorkPolicy(slots=1, kinds=("command",))


class Fleet:
    """Runs the program "fire", whose versions are proven after 10 s, under all invariants."""

    def __init__(self, options: WorldOptions | None = None) -> None:
        physics = replace(options or WorldOptions(), allow_commands=True)
        self.world = World(1, start=1_000 * SECOND, physics=physics)
        self._numbers = count(1_000)
        for name in "abc":
            self.world.add(name, work=COMMANDS)
        self.world.start()
        for a, b in ("ba", "ca", "bc"):
            self.world.connect(a, b, LIGHT)
        self.wait(2)

    def wait(self, seconds: float) -> None:
        self.world.run_for(round(seconds * SECOND))

    def ask(self, request: Any, at: str = "a", wait_s: float = 1) -> tuple[str, ...]:
        """Make a request, keep its `result` and return its warnings, or raise its refusal."""
        node = self.world.node(at)
        effects = []

        def handle(event: Any, now: int) -> Any:
            effects.extend(made := type(node).handle(node, event, now))
            return [each for each in made if not isinstance(each, RequestAnswered)]

        node.handle = handle
        self.world.inject(self.world.host(at), RequestMade(next(self._numbers), request))
        self.wait(wait_s)
        del node.handle
        (answer,) = (each for each in effects if isinstance(each, RequestAnswered))
        if isinstance(answer.outcome, RequestRefusal):
            raise answer.outcome.as_error()
        self.result = answer.outcome
        return answer.outcome.warnings

    def start(
        self,
        behaviour: ResidentBehaviour = "good",
        *,
        on: str = "bc",
        at: str = "a",
        name: str = "fire",
        canary: str = "",
        updates: bool = False,
        text: str = "first",
        watchdog_s: float = 0,
        folder_mb: int = 4_096,
        takes_over: bool = False,
    ) -> tuple[str, ...]:
        files = (File("fire.py", self.world.store(at, text.encode())),)
        settings = ResidentSpec(healthy_after_s=10, watchdog_s=watchdog_s)
        shard = ShardSpec(command=resident_command(behaviour))
        limits = Limits(scratch_mb=folder_mb)
        job = JobSpec(name, "command", (shard,), files=files, limits=limits, resident=settings)
        spec = msgpack.encode(job)
        nodes = tuple(self.world.host(each).id for each in on)
        canaries = tuple(self.world.host(each).id for each in canary)
        request = StartResident(name, spec, nodes, tuple(on), updates, canaries, takes_over, nodes)
        return self.ask(request, at)

    def update(self, text: str, behaviour: ResidentBehaviour = "good", **options: Any) -> None:
        self.start(behaviour, text=text, updates=True, **{"on": "", **options})

    def shown(self, at: str = "a") -> dict[str, ResidentNodeView]:
        names = {host.id: name for name, host in self.world.hosts.items()}
        view = self.world.node(at).residents.find("fire", self.world.now)
        return {names[each.node]: each for each in view.nodes}

    def states(self, at: str = "a") -> str:
        shown = sorted(self.shown(at).items())
        return ", ".join(f"{name} {each.state} {each.version}" for name, each in shown)

    def row(self, on: str, origin: str = "a") -> CopyRow:
        return self.world.node(on).residents.member.copies[self.world.host(origin).id, "fire"].row

    def run_at(self, on: str) -> str:
        """Return the id of the program's present run on a node, or "" if it has none."""
        copy = self.world.node(on).residents.member.copies[self.world.host("a").id, "fire"]
        return copy.supervisor.process.run if copy.supervisor.process else ""

    def backup(self, name: str) -> dict[str, bytes]:
        return dict(self.world.host(name).rows)

    def reboot(self, name: str, backup: dict[str, bytes] | None = None) -> None:
        """Crash a node and start it again, with the resident programs of a backup if given."""
        self.world.kill(name)
        if backup is not None:
            rows = self.world.host(name).rows
            for key in [key for key in rows if key.startswith("resident-")]:
                del rows[key]
            rows.update({key: row for key, row in backup.items() if key.startswith("resident-")})
        self.world.restart(name)
        self.wait(0.001)

    def lose_disk(self, name: str) -> None:
        self.world.kill(name)
        self.world.wipe(name)
        self.world.restart(name)
        for other in "abc".replace(name, ""):
            self.world.connect(name, other, LIGHT)
        self.wait(60)


def running(options: WorldOptions | None = None) -> Fleet:
    """Return a fleet in which both nodes have proven the first version."""
    fleet = Fleet(options)
    fleet.start()
    fleet.wait(12)
    assert fleet.states() == "b running 1, c running 1"
    return fleet
