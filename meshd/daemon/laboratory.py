"""Hooks for experiments on daemons: emulated links, their faults, and the simulator's models."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from meshd.host.adapters.laboratory_folder import InjectedFault, LaboratoryFolder, LaboratoryState
from meshd.host.adapters.libp2p.links import Libp2pLinks
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from protocols.types import SECOND, NodeId

if TYPE_CHECKING:
    from meshd.apps.serving.model_worker import ModelWorker
    from meshd.apps.serving.servers.interface import ServerProcess
    from meshd.core import RunShard
    from protocols.servers import ServerSpec

    OpenWorker = Callable[[Mapping[str, Path]], AbstractAsyncContextManager[ModelWorker]]
    OpenServer = Callable[
        [ServerSpec, RunShard, Callable[[str], None]], AbstractAsyncContextManager[ServerProcess]
    ]

POLL_S = 0.25
"""Interval at which a daemon of a local mesh looks for the changes of other processes."""


class Laboratory:
    """A registry of the links of this process's daemons, with their delays, rates and faults.

    The sender of a frame keeps to the link's rate, and the receiver holds the frame for the delay.
    A frame on a cut link is given an infinite delay, so it never arrives.

    Args:
        folder: The folder that the daemons of a local mesh share. Without one, faults are known
            only in this process, and end with it.

    Raises:
        MeshError: "unreadable-file" if the folder's state cannot be read.
    """

    def __init__(self, folder: LaboratoryFolder | None = None) -> None:
        self.folder = folder
        self.links: dict[NodeId, Libp2pLinks] = {}
        """The libp2p links of each daemon that is running in this process, by node id."""
        self.state = LaboratoryState()
        self.read_error: MeshError | None = None
        """The reason why the latest `refresh` has failed, or None if it has not."""
        self.random_id: Callable[[], int] = lambda: secrets.randbits(62)
        """The source of the ids of streams, sessions and models. The simulator seeds it."""
        self.open_model_worker: OpenWorker | None = None
        """The simulator's replacement for a model worker's process, given the worker's files."""
        self.open_server: OpenServer | None = None
        """The simulator's replacement for `open_server`, which starts a user's HTTP server."""
        self.check_spec: Callable[[JobSpec], None] = lambda spec: None
        """The simulator's check of each program that a client submits. It may raise `MeshError`."""
        self.long_poll_max_s: float | None = None
        """The simulator's limit on one wait for a letter, a receipt or a standing result."""
        self.scripted_faults: Callable[[], list[str]] = list
        """Describes each fault that an experiment holds in its own model of the links."""
        self.scripted_cables: Callable[[], dict[frozenset[NodeId], str]] = dict
        """Describes the effect of those faults on each cable that they affect, by its ends."""
        self._delays_s: dict[tuple[NodeId, NodeId], float] = {}
        self._rates_bps: dict[tuple[NodeId, NodeId], float | None] = {}
        self._changed = trio.Event()
        if folder is not None:
            self._adopt(folder.read())

    def includes(self, node: NodeId) -> bool:
        """Return whether a node's daemon obeys this laboratory."""
        return node in self.links or node in self.state.names

    def delay_s(self, a: NodeId, b: NodeId) -> float:
        """Return a link's one-way delay in real seconds, or infinity if it or an end is cut."""
        if self.state.faults and self.state.is_cut((a, b)):
            return math.inf
        return self._delays_s.get((a, b), 0.0)

    def rate_bps(self, sender: NodeId, receiver: NodeId) -> float | None:
        """Return the data rate of one direction of a link, or None if it has no limit."""
        return self._rates_bps.get((sender, receiver))

    def link_faults(self) -> dict[frozenset[NodeId], str]:
        """Describe the fault of each link that has one, including the cables of a cut node."""
        state = self.state
        own = {frozenset(each.ends): each.describe() for each in state.faults if each.ends[1:]}
        cut = {
            ends: "cut" for ends in state.cables_in_force() if len(ends) == 2 and state.is_cut(ends)
        }
        return self.scripted_cables() | own | cut

    def cut_off(self, node: NodeId) -> None:
        """Cut all links of a node at once, in a laboratory that has no folder."""
        assert self.folder is None
        self._adopt(self.state.with_fault(InjectedFault((node,), time.time_ns(), cut=True)))

    async def update(self, change: Callable[[LaboratoryState], LaboratoryState]) -> None:
        """Change the state for every daemon. This can fail as `LaboratoryFolder.update` does."""
        if self.folder is None:
            self._adopt(change(self.state))
        else:
            await trio.to_thread.run_sync(self.folder.update, change)
            self.refresh()

    def refresh(self) -> None:
        """Take over the changes of other processes, or keep the state and set `read_error`."""
        if self.folder is None:
            return
        try:
            self._adopt(self.folder.read())
            self.read_error = None
        except MeshError as error:
            self.read_error = error

    def notify(self) -> None:
        """Wake the tasks in `wait_for_change`, because a fault or a link's rate has changed."""
        self._changed.set()
        self._changed = trio.Event()

    async def wait_for_change(self) -> None:
        """Wait for the next change, whether this process or another one makes it."""
        changed = self._changed
        while not changed.is_set():
            with trio.move_on_after(math.inf if self.folder is None else POLL_S):
                await changed.wait()
            self.refresh()

    def _adopt(self, state: LaboratoryState) -> None:
        """Put a state in force, and index it for the lookups of each read and write."""
        if state == self.state:
            return
        self.state = state
        self._delays_s.clear()
        self._rates_bps.clear()
        for cable in state.cables_in_force().values():
            a, b = cable.ends
            self._delays_s[a, b] = self._delays_s[b, a] = cable.delay_ns / SECOND
            self._rates_bps[a, b] = cable.rate_bps
            self._rates_bps[b, a] = cable.back_rate_bps
        self.notify()

    @contextmanager
    def joined(self, node: NodeId, links: Libp2pLinks) -> Iterator[None]:
        """Register a daemon's links for the duration of a `with` block."""
        self.links[node] = links
        try:
            yield
        finally:
            self.links.pop(node, None)
