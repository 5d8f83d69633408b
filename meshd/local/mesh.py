"""Creates and removes the folder of a local mesh, and starts and stops its daemons."""

import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import msgspec

from meshd.base.names import matching_nodes
from meshd.client.daemon_exit import await_exit
from meshd.client.local_mesh import MARKER, is_local_mesh, node_home, node_homes
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.laboratory_folder import LABORATORY, LaboratoryFolder
from meshd.host.adapters.terminal import print_warning, working
from meshd.host.config import read_settings
from meshd.local.layout import LocalLayout
from meshd.local.links import LocalLink, LocalLinks, connected_groups
from meshd.local.process import LocalDaemon, ProcessState
from protocols.errors import MALFORMED, InputError, MeshError, NotFound

LAYOUT = "layout.json"
"""Name of the file in which a local mesh keeps its `LocalLayout`."""

REMOVAL_ADVICE = "remove it first with: meshd local down"
"""The end of each message about a mesh that cannot be changed as asked."""

Launch: TypeAlias = Callable[[Mapping[Path, Mapping[str, Any]]], None]
"""A function that starts a daemon in each home with the given flags, and waits for them all."""


@dataclass(frozen=True, slots=True)
class LocalMesh:
    """The daemons of a local mesh. Their homes are numbered, whatever the members are called."""

    folder: Path
    layout: LocalLayout

    @classmethod
    def from_folder(cls, folder: Path) -> LocalMesh:
        """Open the mesh in a folder. One without a stored layout has the default topology.

        Raises:
            MeshError: "no-daemon" if there is no mesh, or "unreadable-file".
        """
        if not is_local_mesh(folder):
            message = f"there is no local mesh at {folder}; start one with: meshd local up"
            raise MeshError("no-daemon", message)
        try:
            layout = msgspec.json.decode((folder / LAYOUT).read_bytes(), type=LocalLayout)
        except FileNotFoundError:
            layout = LocalLayout.from_topology(len(node_homes(folder)))
        except (OSError, *MALFORMED) as error:
            message = f"cannot read the mesh in {folder / LAYOUT}: {error}; {REMOVAL_ADVICE}"
            raise MeshError("unreadable-file", message) from None
        return cls(folder, layout)

    @property
    def daemons(self) -> list[LocalDaemon]:
        numbered = enumerate(self.layout.members, 1)
        return [LocalDaemon(name, node_home(self.folder, number)) for number, name in numbered]

    @property
    def links(self) -> LocalLinks:
        return LocalLinks(self.daemons, self.layout.cables, self._laboratory)

    @property
    def _laboratory(self) -> LaboratoryFolder:
        return LaboratoryFolder(self.folder / LABORATORY)

    def select(self, patterns: Sequence[str]) -> list[LocalDaemon]:
        """Return the members that match some names or patterns, or raise "unknown-node"."""
        try:
            names = matching_nodes(self.layout.members, patterns)
        except NotFound as error:
            raise NotFound("unknown-node", error.message) from None
        return [daemon for daemon in self.daemons if daemon.name in names]

    def view(self) -> tuple[list[dict[str, Any]], list[LocalLink]]:
        """Describe the members and the links. Only a daemon that answers has addresses."""
        links = self.links
        ids = links.ids()
        nodes = []
        for daemon in self.daemons:
            state = daemon.state()
            identity = links.identities.get(daemon.name, {})
            node = {
                "name": daemon.name,
                "state": "unresponsive" if state == "running" and not identity else state,
                "pid": daemon.pid(),
                "id": ids.get(daemon.name),
                "addresses": identity.get("addresses", []),
                "home": str(daemon.home),
            }
            nodes.append(node)
        return nodes, links.view()

    def grow(
        self,
        layout: LocalLayout,
        slots: int | None,
        launch: Launch,
        sandbox: Mapping[str, Any] | None = None,
    ) -> LocalMesh:
        """Start the missing daemons of a layout, open its links, and return the resulting mesh.

        Args:
            sandbox: The settings `sandbox` and `share`, as far as they were given.

        Raises:
            InputError: "usage" if the daemons or links that exist would have to change.
        """
        if conflict := self.layout.conflict_with(layout):
            raise InputError("usage", f"the local mesh {conflict}; {REMOVAL_ADVICE}")
        _refuse("paused", self.daemons)
        for daemon in self.daemons if slots else ():
            if daemon.pid() and daemon.client.get("/v1/status")["slots"] != slots:
                raise InputError(
                    "usage", f"the local mesh runs with other --slots; {REMOVAL_ADVICE}"
                )
        for daemon in filter(LocalDaemon.pid, self.daemons):
            saved = {"sandbox": "strict"} | read_settings(daemon.home)
            for key in (key for key, value in (sandbox or {}).items() if saved.get(key) != value):
                advice = "to change it, first stop the daemons with: meshd local kill '*'"
                raise InputError("usage", f"the local mesh runs with another --{key}; {advice}")
        groups = connected_groups(layout.members, (cable.between for cable in layout.cables))
        if len(groups) > 1 and not layout.clock:
            print_warning(f"no cables lead from {groups[0][0]} to {groups[1][0]}")
        write_atomically(self.folder / LAYOUT, msgspec.json.encode(layout))
        mesh = LocalMesh(self.folder, layout)
        mesh._launch(mesh.daemons, launch, slots, sandbox)
        with working("linking the daemons"):
            links = mesh.links
            mesh._register(links, layout.members)
            for a, b in links.open(layout.members):
                print_warning(f"the link between {a} and {b} stays cut until: meshd local heal")
        return mesh

    def start(self, daemons: Sequence[LocalDaemon], launch: Launch) -> list[str]:
        """Start those of some daemons that have stopped, with their links; return their names."""
        _refuse("paused", daemons)
        started = self._launch(daemons, launch)
        with working("linking the daemons"):
            links = self.links
            for a, b in links.open(self._register(links, [daemon.name for daemon in daemons])):
                advice = "once it is not cut and both run, open it with: meshd local up"
                print_warning(f"the link between {a} and {b} cannot be set up now; {advice}")
            links.reopen(started)
        return started

    def put_in(self, state: ProcessState, daemons: Sequence[LocalDaemon]) -> list[str]:
        """Kill, pause or resume some daemons, and return the names of those that have changed."""
        if state != "stopped":
            _refuse("stopped", daemons)
        affected = [daemon for daemon in daemons if daemon.state() != state]
        for daemon in affected:
            daemon.put_in(state)
        names = [daemon.name for daemon in affected]
        if state == "running":
            with working("linking the daemons"):
                self.links.reopen(names)
        return names

    def _register(self, links: LocalLinks, required: Sequence[str]) -> list[str]:
        """Register the members, introduce the new ones of a fleet, and return the new ones."""
        new = links.register(required)
        if self.layout.clock:
            for name in links.introduce(new):
                advice = "once its links are not cut and another daemon runs, use: meshd connect"
                print_warning(f"{name} knows no other member of the fleet; {advice}")
        return new

    def _launch(
        self,
        daemons: Sequence[LocalDaemon],
        launch: Launch,
        slots: int | None = None,
        sandbox: Mapping[str, Any] | None = None,
    ) -> list[str]:
        """Start the stopped ones of some daemons. `meshd config set` overrides their hardware."""
        flags: dict[Path, dict[str, Any]] = {}
        stopped = [daemon for daemon in daemons if daemon.state() == "stopped"]
        for daemon in daemons:
            self._laboratory.enrol(daemon.home)
        first = read_settings(self.daemons[0].home)  # A new daemon is confined as that one is.
        inherited: dict[str, Any] = {
            key: first[key] for key in ("sandbox", "share") if key in first
        }
        for daemon in stopped:
            saved = read_settings(daemon.home)
            hardware = self.layout.settings.get(daemon.name, {})
            if daemon.home != self.daemons[0].home:  # Two daemons would lend one GPU twice.
                hardware = {"gpus": "none", **hardware}
            flags[daemon.home] = {
                **{key: value for key, value in hardware.items() if key not in saved},
                **({} if saved else inherited),
                **(sandbox or {}),
                **({"slots": slots} if slots else {}),
                **(self.layout.clock.flags() if self.layout.clock else {}),
                "name": daemon.name,
                "allow_command": True,
                "listen": ["127.0.0.1:0"],
            }
        if flags:
            launch(flags)
        return [daemon.name for daemon in stopped]


def _refuse(state: ProcessState, daemons: Sequence[LocalDaemon]) -> None:
    """Raise "usage" if any of the daemons is in a state."""
    for daemon in daemons:
        if daemon.state() == state:
            raise InputError("usage", daemon.obstacle())


@contextmanager
def creating(folder: Path) -> Iterator[LocalMesh]:
    """Lock a mesh, or create an empty one that is removed again if the block fails."""
    is_new = _create(folder)
    with _exclusive(folder):
        try:
            yield LocalMesh.from_folder(folder)
        except KeyboardInterrupt, MeshError:
            if is_new:
                _remove(folder)
            raise


@contextmanager
def changing(folder: Path) -> Iterator[LocalMesh]:
    """Open an existing mesh, and lock it for the duration of the block."""
    mesh = LocalMesh.from_folder(folder)
    with _exclusive(folder):
        yield mesh


def remove_mesh(folder: Path) -> list[str]:
    """Stop the daemons of the mesh in a folder, if any, delete it, and return their names."""
    if not is_local_mesh(folder):
        return []
    with _exclusive(folder):
        return _remove(folder)


def _remove(folder: Path) -> list[str]:
    names: dict[Path, str] = {}
    with suppress(MeshError):  # A mesh with a damaged layout must be removable too.
        names = {daemon.home: daemon.name for daemon in LocalMesh.from_folder(folder).daemons}
    daemons = [LocalDaemon(names.get(home, home.name), home) for home in node_homes(folder)]
    for daemon in daemons:
        if daemon.state() == "paused":
            daemon.put_in("running")
        try:
            daemon.client.post("/v1/stop")
        except MeshError:  # The daemon has already stopped, or it hangs.
            daemon.put_in("stopped")
    for daemon in daemons:
        if pid := daemon.pid():
            await_exit(daemon.client, daemon.name, pid)
    try:
        shutil.rmtree(folder)
    except OSError as error:
        message = f"cannot delete {error.filename}: {error.strerror}; remove {folder} yourself"
        raise MeshError("bad-home", message) from None
    return [daemon.name for daemon in daemons]


def _create(folder: Path) -> bool:
    """Create and mark the folder of the local mesh, and return False if it already exists."""
    if is_local_mesh(folder):
        return False
    try:
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.mkdir(mode=0o700, exist_ok=True)
        if any(folder.iterdir()):
            message = f"{folder} contains files that are not a local mesh; move them, or use --home"
            raise MeshError("bad-home", message)
        (folder / MARKER).touch()
    except OSError as error:
        message = f"cannot create {folder}: {error.strerror}; choose another folder with --home"
        raise MeshError("bad-home", message) from None
    return True


@contextmanager
def _exclusive(folder: Path) -> Iterator[None]:
    """Keep other `meshd local` commands from changing this mesh at the same time."""
    lock = HomeLock(folder)
    try:
        lock.acquire()
    except MeshError as error:
        if error.code != "home-in-use":
            raise
        message = f"another `meshd local` command is changing {folder}; wait until it has finished"
        raise MeshError(error.code, message) from None
    try:
        yield
    finally:
        lock.release()
