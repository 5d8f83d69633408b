"""The simulated user who publishes files and starts standing jobs under the `heap` driver."""

from functools import partial

from msgspec import msgpack

from meshd.core import Event, StandingJobWanted
from meshd.core.answers import RequestRefusal
from meshd.core.files import FileExpected
from meshd.core.health import ProblemOccurred
from protocols.jobspec import JobSpec
from protocols.types import Cid
from sim.drivers.operator_requests import post_requests
from sim.engine.blob_store import NoRoomError
from sim.engine.host import Host
from sim.engine.modelled_shards import expected_file_output
from sim.engine.requests import Answer, RequestWatcher
from sim.engine.sick_disk import is_sick
from sim.outcomes.outcome import Arrival
from sim.scenario.actions import Publish, Standing
from sim.scenario.node_selection import as_names
from sim.scenario.workload import stored_file
from sim.world import World


class FileClient:
    """Performs the actions `publish` and `standing`, and knows which results they should give."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._contents: dict[tuple[str, str], list[tuple[Cid, bool]]] = {}
        """The content and the urgency of each file that a node has published under a name."""
        self._programs: dict[str, list[JobSpec]] = {}
        """The versions of the program of each standing job, oldest first."""

    def perform(self, action: Publish | Standing) -> str:
        """Return the action's name, or "" if its node is down or refuses it."""
        world = self._world
        host = world.host(action.source)
        world.run_until(world.now)  # The node may be due to start at this instant.
        if isinstance(action, Standing):
            return self._start_standing(host, action)
        if host.node is None or host.blobs.full or is_sick(host.disk.sickness):
            return ""
        files = host.node.files
        code = files.refusal(action.name, action.size_bytes)
        if code in ("files-full", "standing-full"):
            return self._refuse(host, action, code)
        if files.displaces(action.name, action.size_bytes):
            world.inject(host, FileExpected(action.name, action.size_bytes))
            world.run_until(world.now)
        try:
            event = stored_file(world.seed, action, partial(world.store, host.name), world.now)
        except NoRoomError as error:
            return self._refuse(host, action, error.code)
        if files.standing_fault(event.name, event.size, event.cid):  # It is a new version.
            return self._refuse(host, action, "standing-full")
        self._contents.setdefault((host.name, event.name), []).append((event.cid, action.urgent))
        world.inject(host, event)
        world.run_until(world.now)  # A crash at this instant must not undo what was acknowledged.
        return action.name

    def _start_standing(self, host: Host, action: Standing) -> str:
        world = self._world
        world.introduce(host, [world.host(name).id for name in as_names(action.on)])
        watcher = _StandingWatcher(self._programs.setdefault(action.name, []))
        post_requests(world, action, watcher)
        world.run_until(world.now)
        return "" if watcher.is_refused else action.name

    def _refuse(self, host: Host, action: Publish, code: str) -> str:
        """Let a node report a refused file to the ground, as a daemon does."""
        self._world.inject(host, ProblemOccurred("file-refused", f"{action.name}: {code}"))
        return ""

    def is_right(self, result: Arrival) -> bool:
        """Return whether a result is what its version of the program makes of its file."""
        versions = self._programs.get(result.name, ())
        if not 1 <= result.version <= len(versions):
            return False
        spec = versions[result.version - 1]
        return any(
            result.content == expected_file_output(spec, cid, is_urgent=is_urgent)
            for cid, is_urgent in self._contents.get((result.source, result.file), ())
        )

    def was_damaged(self, result: Arrival) -> bool:
        """Return whether a bit has flipped on a result's node, in its file or in its output."""
        flips = self._world.injector.damaged
        damaged = {cid for _, name, cid in flips if name == result.source}
        versions = self._programs.get(result.name, ())
        return any(
            cid in damaged
            or any(
                expected_file_output(spec, cid, is_urgent=is_urgent) in damaged for spec in versions
            )
            for cid, is_urgent in self._contents.get((result.source, result.file), ())
        )


class _StandingWatcher(RequestWatcher):
    """Adds a standing job's program to its versions if the node takes it."""

    def __init__(self, versions: list[JobSpec]) -> None:
        self._versions = versions
        self.is_refused = False

    def on_performed(self, host: Host, event: Event) -> None:
        if isinstance(event, StandingJobWanted) and (event.replaces or not self._versions):
            self._versions.append(msgpack.decode(event.spec, type=JobSpec))

    def on_answer(self, answer: Answer) -> None:
        self.is_refused = isinstance(answer, RequestRefusal)
