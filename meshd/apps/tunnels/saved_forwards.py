"""Port forwards that the daemon keeps in its home and reopens at every start."""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from meshd.apps.tunnels.exposure import Forward, parse_forward, parse_listener
from meshd.apps.tunnels.schema import SavedForward, TunnelReport
from meshd.apps.tunnels.tunnel_entry import TunnelEntry
from meshd.core import Note
from meshd.daemon.applications.streams import MeshStreams
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from protocols.errors import MALFORMED, InputError, MeshError, NotFound
from protocols.types import NodeId

FORWARDS_MAX = 256
"""Maximum number of saved port forwards on one daemon."""

RETRY_S = 2.0
"""Interval between attempts to listen on a saved forward's port while it is taken."""


@dataclass(slots=True)
class _Running:
    """The state of one saved forward in this run of the daemon."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)
    is_listening: bool = False
    error: str = ""
    """The reason why the port is not open, or why the latest connection failed; otherwise empty."""

    def on_report(self, report: TunnelReport) -> None:
        self.error = report.message


class SavedForwards:
    """The forwards of `meshd tunnel forward --detach`, which last until they are removed.

    Each is saved with its actual port and its node's id. It therefore keeps its address, and can
    listen before the daemon has heard from that node again.
    """

    def __init__(
        self, context: DaemonContext, path: Path, streams: MeshStreams, nursery: trio.Nursery
    ) -> None:
        self._context = context
        self._nursery = nursery
        self._new_entry = partial(TunnelEntry, context, streams)
        self._file = SavedFile(path, list[str], context.restore_failures)
        self._running: dict[Forward, _Running] = {}

    def restore(self) -> None:
        """Reopen the saved forwards. If their file is unreadable, report that and open none."""
        try:
            forwards = self._file.read() or []
            self._running = {parse_forward(each): _Running() for each in forwards}
        except (OSError, InputError, *MALFORMED) as error:
            message = f"{self._file.path} cannot be read, so no port is forwarded: {error}"
            advice = "add the forwards again: meshd tunnel forward --detach"
            self._file.report(message, advice)
        for forward, running in self._running.items():
            self._nursery.start_soon(self._run, forward, running, self._reopen(forward, running))

    def view(self) -> list[SavedForward]:
        """Return the saved forwards with their state, oldest first."""
        return [
            SavedForward(
                address=forward.address,
                node=forward.node,
                node_name=self._context.names.name_of(NodeId(forward.node)),
                target=f"{forward.host}:{forward.port}/{forward.transport}",
                listening=running.is_listening,
                error=running.error,
            )
            for forward, running in self._running.items()
        ]

    def add(self, texts: Sequence[str]) -> None:
        """Open and save all the given forwards, or none. One that is already saved is unchanged.

        Raises:
            MeshError: "bad-port", "unknown-node", "node-too-old", "cannot-listen",
                "forwards-full" or "unwritable-file".
        """
        opened: dict[Forward, tuple[_Running, TunnelEntry]] = {}
        with ExitStack() as rollback:
            for forward in map(self._resolve, texts):
                if forward in self._running or forward in opened:
                    continue
                if len(self._running) + len(opened) >= FORWARDS_MAX:
                    message = f"a daemon saves at most {FORWARDS_MAX} forwards; remove some"
                    raise MeshError("forwards-full", message)
                running = _Running()
                entry, port = self._open(forward, running)
                rollback.callback(entry.close)
                opened[replace(forward, local_port=port)] = running, entry
            self._save([*self._running, *opened])
            rollback.pop_all()
        for forward, (running, entry) in opened.items():
            self._running[forward] = running
            self._nursery.start_soon(self._run, forward, running, entry)

    async def remove(self, texts: Sequence[str]) -> None:
        """Remove all the named forwards, or none, and close their ports and connections.

        Args:
            texts: Each is a whole forward, or its local end as `[BIND:]PORT[/udp]`.

        Raises:
            MeshError: "bad-port", "unknown-node", "unknown-forward" or "unwritable-file".
        """
        named = dict.fromkeys(map(self._find, texts))
        self._save([each for each in self._running if each not in named])
        removed = [self._running.pop(each) for each in named]
        for running in removed:
            running.scope.cancel()
        for running in removed:
            await running.ended.wait()

    def _resolve(self, text: str) -> Forward:
        forward = parse_forward(text)
        saved_nodes = (NodeId(each.node) for each in self._running)
        return replace(forward, node=self._context.names.find(forward.node, saved_nodes))

    def _find(self, text: str) -> Forward:
        """Return the one saved forward that an argument of `--remove` names."""
        if (listener := parse_listener(text)) is None:
            forward = parse_forward(text)
            saved_nodes = [NodeId(each.node) for each in self._running]
            node = self._context.names.find_listed(forward.node, saved_nodes)
            forward = replace(forward, node=node)
            found = [forward] if forward in self._running else []
        else:
            bind, port, transport = listener
            found = [
                each
                for each in self._running
                if (each.local_port, each.transport) == (port, transport)
                and bind in ("", each.bind)
            ]
        if len(found) == 1:
            return found[0]
        known = ", ".join(f"{each.address}/{each.transport}" for each in found or self._running)
        if found:
            raise InputError("bad-port", f"{text!r} matches several forwards; give one of {known}")
        message = f"{text!r} is not a saved forward; saved forwards: {known or 'none'}"
        raise NotFound("unknown-forward", message)

    def _save(self, forwards: list[Forward]) -> None:
        self._file.write(list(map(str, forwards)))

    def _open(self, forward: Forward, running: _Running) -> tuple[TunnelEntry, int]:
        """Bind a forward's port, and return its entry with the port's number."""
        entry = self._new_entry(running.on_report)
        try:
            report = entry.add_forward(forward, NodeId(forward.node))
        except MeshError:
            entry.close()
            raise
        running.is_listening = True
        running.error = ""
        return entry, int(report.address.rpartition(":")[2])

    def _reopen(self, forward: Forward, running: _Running) -> TunnelEntry | None:
        """Bind a saved forward's port, or return None and report the first failure as an event."""
        try:
            return self._open(forward, running)[0]
        except MeshError as error:
            if not running.error:
                message = f"the saved forward on {forward.address} is not open yet: {error.message}"
                self._context.driver.report(Note("cannot-listen", {"message": message}))
            running.error = error.message
            return None

    async def _run(self, forward: Forward, running: _Running, entry: TunnelEntry | None) -> None:
        with running.scope:
            while entry is None:
                await trio.sleep(RETRY_S)
                entry = self._reopen(forward, running)
            await entry.run()
        running.ended.set()
