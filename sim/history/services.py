"""The promises about services with guardians, checked on an append-only ledger.

As in the list-append workload of Jepsen's Elle, each answer reveals the order of all earlier
requests, so linearizability needs no search. It holds if all states are prefixes of one list
without repetitions, each answer contains its own request, and no state contains a request that was
made only later. A read may be stale, but it must also be such a prefix.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from sim.history.entries import AppendToService, EndService, ReadService
from sim.history.jobs import Waive
from sim.history.operations import Anomaly, Operation, Operations, anomaly, grouped
from sim.history.promises import KEPT, ONE_HISTORY, STOP_IS_FINAL


def check_services(operations: Operations, waive: Waive) -> Iterator[Anomaly]:
    """Yield the anomalies among a history's services that are not waived."""
    appends = grouped(operations.all(AppendToService), lambda value: value.service)
    reads = grouped(operations.all(ReadService), lambda value: value.service)
    stops = grouped(operations.ok(EndService), lambda value: value.service)
    for name in sorted({*appends, *reads}):
        ledger = _Ledger(name, appends[name], reads[name], stops[name])
        for found in ledger.anomalies():
            if not waive("lost-service", ledger.is_beyond_promise(operations)):
                yield found


@dataclass(frozen=True, slots=True)
class _Ledger:
    """All operations that name one service."""

    name: str
    appends: list[Operation[AppendToService]]
    reads: list[Operation[ReadService]]
    stops: list[Operation[EndService]]

    def anomalies(self) -> Iterator[Anomaly]:
        asked: list[Operation[AppendToService | ReadService]] = [*self.appends, *self.reads]
        states = sorted((each for each in asked if each.is_ok), key=lambda each: each.value.turn)
        yield from self._forks(states)
        yield from self._wrong_entries(states)
        yield from self._wrong_answers()
        yield from self._losses()

    def is_beyond_promise(self, operations: Operations) -> bool:
        """Return whether a guardian was rolled back in secret, or no majority kept its disks."""
        lost = operations.lost_disks()
        rolled_back = operations.struck(["rollback"])
        groups = (set(read.value.guardians) for read in self.reads if read.value.guardians)
        return any(group & rolled_back or 2 * len(group & lost) >= len(group) for group in groups)

    def _forks(self, states: list[Operation[AppendToService | ReadService]]) -> Iterator[Anomaly]:
        """Find the states, sorted by turn, that do not continue the one before."""
        for earlier, later in pairwise(states):
            old = earlier.value
            new = later.value
            shared = new.entries if new.turn == old.turn else new.entries[: len(old.entries)]
            if shared != old.entries:
                what = f"turn {new.turn} of {self.name} contradicts turn {old.turn}"
                yield anomaly(ONE_HISTORY, what, earlier, later)

    def _wrong_entries(
        self, states: list[Operation[AppendToService | ReadService]]
    ) -> Iterator[Anomaly]:
        """Find the first entry that is repeated, unrequested, or requested only after a stop."""
        first = {each.value.id: each for each in reversed(self.appends) if each.type != "fail"}
        stop = min(self.stops, key=lambda each: each.end, default=None)
        for state in states:
            seen = set()
            for entry in state.value.entries:
                what = f"{self.name} has applied {entry}"
                if entry in seen:
                    yield anomaly(ONE_HISTORY, f"{what} twice", state)
                elif entry not in first or first[entry].begin > state.end:
                    yield anomaly(ONE_HISTORY, f"{what}, which was refused or not yet sent", state)
                elif stop is not None and first[entry].begin > stop.end:
                    yield anomaly(STOP_IS_FINAL, f"{what} after its stop", stop, state)
                else:
                    seen.add(entry)
                    continue
                return

    def _wrong_answers(self) -> Iterator[Anomaly]:
        """Find the answers that lack their request, or differ from the first for their id."""
        answers: dict[str, Operation[AppendToService]] = {}
        for append in (each for each in self.appends if each.is_ok):
            request = append.value.id
            first = answers.setdefault(request, append)
            if request not in append.value.entries:
                yield anomaly(ONE_HISTORY, f"{self.name} answered {request} without it", append)
            elif append.value.turn != first.value.turn:
                what = f"{self.name} answered {request} with two different turns"
                yield anomaly(ONE_HISTORY, what, first, append)

    def _losses(self) -> Iterator[Anomaly]:
        """Find the final reads that lack an acknowledged request or stop."""
        for read in (each for each in self.reads if each.final):
            kept = set(read.value.entries)
            for append in self.appends:
                if append.is_ok and append.end < read.begin and append.value.id not in kept:
                    yield anomaly(KEPT, f"{self.name} has lost {append.value.id}", append, read)
                    break
            for stop in self.stops[:1]:
                if read.is_ok and stop.end < read.begin and not read.value.stopped:
                    yield anomaly(STOP_IS_FINAL, f"{self.name} runs after its stop", stop, read)
