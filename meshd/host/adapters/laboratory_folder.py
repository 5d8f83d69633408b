"""The emulated cables and injected faults of a mesh, and the folder in which processes share them.

The daemons of a local mesh and the `meshd local` commands all read and write one file. A fault
therefore holds at both ends of its link, and can be changed while either end is stopped.
"""

import fcntl
import os
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from meshd.base.units import format_rate, spell_duration
from meshd.host.adapters.atomic_file import unwritable_error, write_atomically
from protocols.errors import MALFORMED, InputError, MeshError
from protocols.types import SECOND, Duration, Instant, NodeId

LABORATORY = ".laboratory"
"""Name of the shared folder, and of the symbolic link to it in the home of each daemon."""

LINK_DELAY_MAX_NS = 4 * SECOND
"""Longest one-way delay of an emulated link. A handshake must make its round trip in 10 s."""

LINK_RATE_MIN_BPS = 8e3
"""Lowest data rate of an emulated link, at which a handshake takes about a second."""

LINK_RATE_MAX_BPS = 1e15
"""Highest data rate of an emulated link, which is far more than any machine can carry."""

LOCK_WAIT_S = 5.0
"""Maximum time for which a change waits for that of another process."""

LOCK_POLL_S = 0.01
"""Interval between attempts to take the lock of the folder."""

_Delay = Annotated[int, Meta(ge=0, le=LINK_DELAY_MAX_NS)]
_Rate = Annotated[float, Meta(ge=LINK_RATE_MIN_BPS, le=LINK_RATE_MAX_BPS)]


class EmulatedCable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The delay and the data rates that a link has while no fault is injected into it."""

    ends: tuple[NodeId, NodeId]
    delay_ns: _Delay = 0
    """The one-way delay, which is the same in both directions."""
    rate_bps: _Rate | None = None
    """The data rate from the first node to the second, or None for no limit."""
    back_rate_bps: _Rate | None = None
    """The data rate from the second node to the first, or None for no limit."""


class InjectedFault(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A link that was cut or slowed on purpose, or a node whose links were all cut."""

    ends: Annotated[tuple[NodeId, ...], Meta(min_length=1, max_length=2)]
    """The two ends of the link in any order, or the one node."""
    since: Instant
    """The real time of the latest change to the fault."""
    cut: bool = False
    """Whether all frames are dropped silently."""
    delay_ns: _Delay | None = None
    """The one-way delay that replaces the cable's, or None to keep that."""
    rate_bps: _Rate | None = None
    """The data rate that replaces the cable's in each direction, or None to keep those."""

    def describe(self) -> str:
        """Return the fault in words, such as "cut" or "slowed (delay 100ms, rate 1 Mb/s)"."""
        values = []
        if self.delay_ns is not None:
            values.append(f"delay {spell_duration(self.delay_ns)}")
        if self.rate_bps is not None:
            values.append(f"rate {format_rate(self.rate_bps)}")
        if not values:
            return "cut"
        slowed = f"slowed ({', '.join(values)})"
        return f"cut and {slowed}" if self.cut else slowed


class LaboratoryState(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The nodes, cables and faults of a mesh whose links are emulated."""

    names: dict[NodeId, str] = {}
    """The name of each daemon that follows the shared folder, whether or not it is running."""
    cables: tuple[EmulatedCable, ...] = ()
    faults: tuple[InjectedFault, ...] = ()

    def fault_at(self, ends: Collection[NodeId]) -> InjectedFault | None:
        """Return the fault of a link or of one node, or None if it has none."""
        return next((each for each in self.faults if set(each.ends) == set(ends)), None)

    def is_cut(self, ends: Collection[NodeId]) -> bool:
        """Return whether a fault cuts a link, or all links of one of its ends."""
        return any(fault.cut and set(fault.ends) <= set(ends) for fault in self.faults)

    def cables_in_force(self) -> dict[frozenset[NodeId], EmulatedCable]:
        """Return the delay and rates of each link, by its ends. A fault overrides the cable's."""
        cables = {frozenset(cable.ends): cable for cable in self.cables}
        for fault in self.faults:
            ends = frozenset(fault.ends)
            cable = cables.get(ends) or EmulatedCable((fault.ends[0], fault.ends[-1]))
            cables[ends] = replace(
                cable,
                delay_ns=cable.delay_ns if fault.delay_ns is None else fault.delay_ns,
                rate_bps=fault.rate_bps or cable.rate_bps,
                back_rate_bps=fault.rate_bps or cable.back_rate_bps,
            )
        return cables

    def with_fault(self, fault: InjectedFault) -> LaboratoryState:
        """Add a fault. An earlier one of the same link keeps whatever the new one does not set.

        Raises:
            InputError: "bad-link-shape" if the delay or the rate is out of range.
        """
        check_shape(fault.delay_ns, fault.rate_bps)
        if earlier := self.fault_at(fault.ends):
            fault = replace(
                fault,
                cut=fault.cut or earlier.cut,
                delay_ns=earlier.delay_ns if fault.delay_ns is None else fault.delay_ns,
                rate_bps=fault.rate_bps or earlier.rate_bps,
            )
        return replace(self, faults=(*self.healed(fault.ends).faults, fault))

    def healed(self, ends: Collection[NodeId]) -> LaboratoryState:
        """Return the state without the fault of a link or of one node."""
        ended = self.fault_at(ends)
        return replace(self, faults=tuple(each for each in self.faults if each is not ended))


@dataclass(frozen=True, slots=True)
class LaboratoryFolder:
    """A `LaboratoryState` on disk, which only its owner can read or change."""

    path: Path

    @classmethod
    def of_home(cls, home: Path) -> LaboratoryFolder | None:
        """Return the folder in which a daemon's home is enrolled, or None if there is none."""
        link = home / LABORATORY
        return cls(link.resolve()) if link.is_symlink() else None

    @property
    def _file(self) -> Path:
        return self.path / "links.json"

    def enrol(self, home: Path) -> None:
        """Make a home's daemon follow this folder from its next start, and create both folders.

        Raises:
            MeshError: "unwritable-file" if they cannot be created.
        """
        link = home / LABORATORY
        try:
            self.path.mkdir(mode=0o700, exist_ok=True)
            home.mkdir(mode=0o700, exist_ok=True)
            if not link.is_symlink():
                link.symlink_to(os.path.relpath(self.path.resolve(), home.resolve()))
        except OSError as error:
            raise unwritable_error(link, error) from None

    def read(self) -> LaboratoryState:
        """Return the state, which is empty before the first `update`.

        Raises:
            MeshError: "unreadable-file" if the file is damaged or cannot be read.
        """
        try:
            return _decode(self._file.read_bytes())
        except FileNotFoundError:
            return LaboratoryState()
        except (OSError, *MALFORMED) as error:
            advice = "repair it, or remove the mesh with: meshd local down"
            message = f"cannot read the links and faults in {self._file}: {error}; {advice}"
            raise MeshError("unreadable-file", message) from None

    def update(self, change: Callable[[LaboratoryState], LaboratoryState]) -> LaboratoryState:
        """Apply a change under a lock, store it durably, and return the new state.

        Raises:
            MeshError: "unreadable-file" or "unwritable-file". The state is then unchanged.
        """
        try:
            with self._locked():
                state = change(self.read())
                write_atomically(self._file, msgspec.json.encode(state))
        except OSError as error:
            raise unwritable_error(self._file, error) from None
        return state

    @contextmanager
    def _locked(self) -> Iterator[None]:
        deadline = time.monotonic() + LOCK_WAIT_S
        with (self.path / "lock").open("wb") as lock:
            while True:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    if time.monotonic() >= deadline:
                        message = f"another process has locked {self._file}; resume it if paused"
                        raise MeshError("unwritable-file", message) from None
                    time.sleep(LOCK_POLL_S)
            yield


@lru_cache(maxsize=1)
def _decode(data: bytes) -> LaboratoryState:
    """Decode the file's content. Daemons poll it, so it is usually the same as before."""
    return msgspec.json.decode(data, type=LaboratoryState)


def check_shape(delay_ns: Duration | None, rate_bps: float | None) -> None:
    """Check that daemons can keep up a link with this one-way delay and this data rate.

    Raises:
        InputError: "bad-link-shape" if a value that is given is out of range.
    """
    if delay_ns is not None and not 0 <= delay_ns <= LINK_DELAY_MAX_NS:
        allowed = f"from 0s to {spell_duration(LINK_DELAY_MAX_NS)}"
        message = f"the delay of a link must be {allowed}, not {delay_ns / SECOND:g}s"
        raise InputError("bad-link-shape", message)
    if rate_bps is not None and not LINK_RATE_MIN_BPS <= rate_bps <= LINK_RATE_MAX_BPS:
        allowed = f"from {LINK_RATE_MIN_BPS / 1e3:g} kb/s to {LINK_RATE_MAX_BPS / 1e12:,g} Tb/s"
        message = f"the rate of a link must be {allowed}, not {rate_bps:g} b/s"
        raise InputError("bad-link-shape", message)
