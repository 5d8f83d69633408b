"""The promises about services, checked on an append-only ledger.

As in the list-append workload of Jepsen's Elle, each answer reveals the order of all earlier
requests, so linearizability needs no search. It holds if all states are prefixes of one list
without repetitions, each answer contains its own request, and no state contains a request that was
made only later. A read may be stale, but it must also be such a prefix.

Each state also reveals the program that has computed it, which places the updates in that order.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import TypeAlias

from meshd.scheduler.services.guarded.outcomes import REQUEST_IDS_MAX
from sim.history.entries import AppendToService, EndService, ReadService, ReplaceProgram
from sim.history.jobs import Waive
from sim.history.operations import Anomaly, Operation, Operations, anomaly, grouped
from sim.history.promises import KEPT, ONE_HISTORY, STOP_IS_FINAL

REJECTIONS = ("command-failed", "wall-limit", "bad-answers")
"""The error codes that blame a request, or the program of an update."""

_State: TypeAlias = Operation[AppendToService | ReadService]
"""An operation whose answer has revealed a state."""


def check_services(operations: Operations, waive: Waive) -> Iterator[Anomaly]:
    """Yield the anomalies among a history's services that are not waived."""
    appends = grouped(operations.all(AppendToService), lambda value: value.service)
    reads = grouped(operations.all(ReadService), lambda value: value.service)
    stops = grouped(operations.ok(EndService), lambda value: value.service)
    updates = grouped(operations.all(ReplaceProgram), lambda value: value.service)
    for name in sorted({*appends, *reads, *updates}):
        ledger = _Ledger(name, appends[name], reads[name], stops[name], updates[name])
        for found in ledger.anomalies(operations):
            if not waive("lost-service", ledger.is_beyond_promise(operations)):
                yield found


@dataclass(frozen=True, slots=True)
class _Ledger:
    """All operations that name one service."""

    name: str
    appends: list[Operation[AppendToService]]
    reads: list[Operation[ReadService]]
    stops: list[Operation[EndService]]
    updates: list[Operation[ReplaceProgram]]

    def anomalies(self, operations: Operations) -> Iterator[Anomaly]:
        asked: list[_State] = [each for each in self.appends if not each.value.forgotten]
        asked += self.reads
        states = sorted((each for each in asked if each.is_ok), key=lambda each: each.value.turn)
        yield from self._forks(states)
        yield from self._wrong_entries(states)
        yield from self._wrong_answers()
        yield from self._wrong_verdicts(states)
        yield from self._wrong_programs(states)
        yield from self._outdated_programs(states)
        yield from self._losses()
        if not operations.struck(["revoke"]):  # Its end is then reported without asking a guardian.
            yield from self._denied_repeats()

    def is_beyond_promise(self, operations: Operations) -> bool:
        """Return whether a guardian was rolled back in secret, or no majority kept its disks."""
        lost = operations.lost_disks()
        rolled_back = operations.struck(["rollback"])
        groups = (set(read.value.guardians) for read in self.reads if read.value.guardians)
        return any(group & rolled_back or 2 * len(group & lost) >= len(group) for group in groups)

    def _forks(self, states: list[_State]) -> Iterator[Anomaly]:
        """Find the states, sorted by turn, that do not continue the one before."""
        for earlier, later in pairwise(states):
            old = earlier.value
            new = later.value
            shared = new.entries if new.turn == old.turn else new.entries[: len(old.entries)]
            if shared != old.entries:
                what = f"turn {new.turn} of {self.name} contradicts turn {old.turn}"
                yield anomaly(ONE_HISTORY, what, earlier, later)

    def _wrong_entries(self, states: list[_State]) -> Iterator[Anomaly]:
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
        """Find the answers that are not their request's, or differ from the first for their id."""
        answers: dict[str, Operation[AppendToService]] = {}
        for append in (each for each in self.appends if each.is_ok):
            value = append.value
            first = answers.setdefault(value.id, append)
            what = f"{self.name} answered {value.id}"
            if value.turn != first.value.turn:
                yield anomaly(ONE_HISTORY, f"{what} with two different turns", first, append)
            elif value.forgotten:
                if first.value.writes_answers and self._is_recent(append):
                    yield anomaly(ONE_HISTORY, f"{what} without its recent answer", first, append)
            elif value.id not in value.entries:
                yield anomaly(ONE_HISTORY, f"{what} without it", append)
            else:
                position = str(value.entries.index(value.id) + 1)
                if value.answer != (position if value.writes_answers else None):
                    yield anomaly(ONE_HISTORY, f"{what} wrongly, with {value.answer}", append)

    def _denied_repeats(self) -> Iterator[Anomaly]:
        """Find the applied requests of which a caller was told that they came after the stop."""
        applied = {each.value.id: each for each in self.appends if each.is_ok}
        for append in (each for each in self.appends if each.code == "not-running"):
            if first := applied.get(append.value.id):
                what = f"{self.name} has both applied and refused {append.value.id}"
                yield anomaly(ONE_HISTORY, what, first, append)

    def _is_recent(self, repeat: Operation[AppendToService]) -> bool:
        """Return whether too few requests can have followed one to evict its answer."""
        sent = {each.value.id for each in self.appends if each.begin < repeat.end}
        applied = (each.value for each in self.appends if each.is_ok)
        earlier = {value.id for value in applied if value.turn < repeat.value.turn}
        return len(sent - earlier) + len(self.updates) <= REQUEST_IDS_MAX

    def _wrong_verdicts(self, states: list[_State]) -> Iterator[Anomaly]:
        """Find the good requests and updates that were rejected, and the bad ones that were not."""
        changes: list[Operation[AppendToService | ReplaceProgram]] = [*self.appends, *self.updates]
        good = {each.value.id for each in changes if not each.value.bad}
        applied = set(states[-1].value.entries if states else ()) - good
        for each in changes:
            request = each.value.id
            if each.value.bad and (each.is_ok or request in applied):
                yield anomaly(ONE_HISTORY, f"{self.name} has accepted the bad {request}", each)
            elif not each.value.bad and each.code in REJECTIONS:
                yield anomaly(ONE_HISTORY, f"{self.name} has rejected the good {request}", each)

    def _wrong_programs(self, states: list[_State]) -> Iterator[Anomaly]:
        """Find the programs that ran before their update, despite its refusal, or once again."""
        unused = {each.value.id: each for each in self.updates if each.type != "fail"}
        for index, (program, run) in enumerate(groupby(states, lambda each: each.value.program)):
            state = next(run)
            update = unused.pop(program, None)
            is_due = update is not None and update.begin < state.end
            if not is_due and (program or index):
                what = f"turn {state.value.turn} of {self.name} ran a program that was not in force"
                yield anomaly(ONE_HISTORY, what, state)

    def _outdated_programs(self, states: list[_State]) -> Iterator[Anomaly]:
        """Find the turns that ran an earlier program after an acknowledged update."""
        done = [each for each in self.updates if each.is_ok]
        for update in done:
            replaced = {"", *(each.value.id for each in done if each.end < update.begin)}
            replaced |= {each.value.program for each in states if each.end < update.begin}
            sent = {each.value.id for each in self.appends if each.begin < update.end}
            for state in (each for each in states if each.value.program in replaced):
                if state.value.turn > update.value.turn or not sent.issuperset(state.value.entries):
                    what = f"{self.name} ran an old program after the update {update.value.id}"
                    yield anomaly(ONE_HISTORY, what, update, state)
                    break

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
