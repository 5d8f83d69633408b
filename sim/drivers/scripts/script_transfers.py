"""The transfers of a script: small ones travel as letters, and large ones as flows."""

import reprlib
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from meshd.network.letters.quotas import LANE_BYTES_MAX
from protocols.bounds import LETTER_BYTES_MAX
from protocols.types import Duration, Instant, PacketId
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.engine.transfer_flow import TransferFlow
from sim.outcomes.outcome import Arrival, LetterOutcome
from sim.scenario.errors import ScenarioError, UnknownId
from sim.scenario.node_selection import select_nodes

TRANSFER_BYTES_MAX = 10**15
"""Size of the largest transfer, up to which a float still counts single bytes."""

RECEIPT_BYTES = 200
"""Size of the receipt that tells the source of a flow that all its data has arrived."""

_FAULTY_PATH = (
    "a large transfer crossed a user terminal or a disturbed, slow or skewed node; a flow models "
    "only `rate`, `delay` and the share of lost or corrupted frames, so its time may be too short"
)
"""The warning about a fault whose whole effect only packets can show."""


class ScriptTransfers:
    """Starts the transfers of one run, and finds their outcomes and arrivals."""

    def __init__(self, runner: ScenarioRunner) -> None:
        self._runner = runner
        self._recorder = runner.mesh.recorder
        self._letters: dict[str, list[str]] = {}
        """The ids of the letters of each transfer. A flow is one letter with the transfer's id."""
        self._unseen: dict[str, str] = {}
        """The transfer of each letter whose arrival has not been looked at yet."""

    async def start(
        self,
        ends: tuple[str, str],
        size: object,
        lifetime_ns: Duration,
        post: Callable[[int], Awaitable[str]],
    ) -> str:
        """Start a transfer, and return its id. `post` sends one letter of a given size."""
        if type(size) is not int or not 1 <= size <= TRANSFER_BYTES_MAX:
            expected = f"size_bytes must be a whole number from 1 to {TRANSFER_BYTES_MAX:,}"
            raise ScenarioError(f"cannot transfer: {expected}, but is {reprlib.repr(size)}")
        if size <= LANE_BYTES_MAX:
            offsets = range(0, size, LETTER_BYTES_MAX)
            letters = [await post(min(LETTER_BYTES_MAX, size - sent)) for sent in offsets]
        else:
            letters = [self._start_flow(ends, size, lifetime_ns)]
        name = self._next_name()
        self._letters[name] = letters
        self._unseen.update(dict.fromkeys(letters, name))
        return name

    def outcome(self, name: str) -> LetterOutcome | None:
        """Return the outcome of a transfer so far, or None if no transfer has this id."""
        if not isinstance(name, str) or name not in self._letters:
            return None
        return _joined(name, self._letters_of(name))

    async def next_arrival(self, until: Instant, of: str | None) -> Arrival | None:
        """Advance to the next arrival, or to the next with the id `of`, and keep all others."""
        recorder = self._recorder
        known = self._letters, recorder.letters, recorder.sent, recorder.jobs, recorder.standing
        if of is not None and not (isinstance(of, str) and any(of in ids for ids in known)):
            raise UnknownId(
                f"cannot wait for {of!r}: no transfer, letter, packet or job has that id"
            )
        letters = self._letters_of(of) if of else []
        if letters and _is_decided(letters):
            until = self._runner.mesh.now
        recorder.await_letters(each.letter for each in letters)
        others: list[Arrival] = []
        try:
            while True:
                at = max(until, self._runner.mesh.now)
                await self._runner.run_until(at, stops_at_arrival=True)
                if not recorder.arrivals:
                    return None
                while recorder.arrivals:
                    arrival = self._with_transfer(recorder.arrivals.popleft())
                    if of in (None, arrival.name, arrival.transfer):
                        return arrival
                    others.append(arrival)
        finally:
            recorder.await_letters(())
            if others:
                others += recorder.arrivals
                recorder.arrivals.clear()
                recorder.arrivals.extend(others)

    def _letters_of(self, name: str) -> list[LetterOutcome]:
        """Return the letters of a transfer, the letter with this id, or none for any other id."""
        letters = self._recorder.letters
        parts = self._letters.get(name, [name])
        return [letters[PacketId(part)] for part in parts if part in letters]

    def _with_transfer(self, arrival: Arrival) -> Arrival:
        """Add the id of a transfer to the arrival of its last letter."""
        name = self._unseen.pop(arrival.name, None) if arrival.kind == "letter" else None
        if name is None or any(part in self._unseen for part in reversed(self._letters[name])):
            return arrival
        return msgspec.structs.replace(arrival, transfer=name)

    def _next_name(self) -> str:
        return f"transfer-{len(self._letters) + 1}"

    def _start_flow(self, ends: tuple[str, str], size: int, lifetime_ns: Duration) -> str:
        runner = self._runner
        if reason := runner.why_no_flows():
            limit = f"letters carry from 1 to {LANE_BYTES_MAX:,}"
            raise ScenarioError(f"cannot transfer {size:,} bytes: {limit}, and {reason}")
        if not all(isinstance(end, str) and end for end in ends):
            raise ScenarioError(f"cannot transfer: give two names of nodes, not {ends!r}")
        if lifetime_ns <= 0:
            raise ScenarioError("cannot transfer: `lifetime` must be longer than 0 s")
        source, destination = (select_nodes(runner.setting.selectable, end, "")[0] for end in ends)
        mesh = runner.mesh
        assert isinstance(mesh, NodeMesh)
        mesh.use_flows().on_faulty_path = partial(runner.warn, _FAULTY_PATH)
        name = PacketId(self._next_name())
        letter = LetterOutcome(name, source, destination, "", mesh.now)
        self._recorder.letters[name] = letter
        mesh.world.schedule(mesh.now, _send_flow, (mesh, letter, size, mesh.now + lifetime_ns))
        return name


def _send_flow(mesh: NodeMesh, letter: LetterOutcome, size: int, expires_at: Instant) -> None:
    """Move data to its destination and then a receipt back, and record both in `letter`."""
    world = mesh.world
    flows = mesh.use_flows()
    ends = world.host(letter.source), world.host(letter.destination)
    new_flow = partial(TransferFlow, world, flows.arcs)

    def settle(has_receipt: bool) -> None:
        world.recorder.set_letter_state(letter, "ok" if has_receipt else "expired")
        letter.settled_at = world.now

    def on_end(has_arrived: bool) -> None:
        if has_arrived:
            flows.moved_bytes += size
            world.recorder.on_letter_arrived(letter, world.now)
            flows.add_transfer(new_flow(ends[::-1], RECEIPT_BYTES, expires_at, settle))
        else:
            settle(has_receipt=False)

    if ends[0].node is None:
        world.recorder.set_letter_state(letter, "source-down")
    else:
        flows.add_transfer(new_flow(ends, size, expires_at, on_end))


def _is_decided(parts: list[LetterOutcome]) -> bool:
    """Return whether a transfer has already arrived or failed, so that waiting is useless."""
    return any(part.is_lost for part in parts) or all(part.arrived_at is not None for part in parts)


def _joined(name: str, parts: list[LetterOutcome]) -> LetterOutcome:
    """Return the outcome of a transfer, given those of its letters."""

    def last(times: list[Instant | None]) -> Instant | None:
        return None if None in times else max(at for at in times if at is not None)

    failed = [part for part in parts if part.state not in ("ok", "sending")]
    decisive = failed[:1] or parts
    return msgspec.structs.replace(
        parts[0],
        letter=name,
        state=next((part.state for part in decisive if part.state != "ok"), "ok"),
        settled_at=last([part.settled_at for part in decisive]),
        arrived_at=last([part.arrived_at for part in parts]),
    )
