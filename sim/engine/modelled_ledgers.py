"""The meaning of the states of modelled services, each of which is an append-only ledger.

A modelled turn outputs a hash of the previous state and of its requests, so the states form a hash
chain. `ModelledLedgers` remembers what each hash was made of, and so can read any state as the list
of the requests that led to it, whatever the nodes believe.

The text of a request is its id. A second word names the `ProgramFault` that the request causes,
or is "kill" if its program is killed from outside once.
"""

from dataclasses import replace
from typing import NamedTuple

from meshd.core import RunShard, ShardFinished
from protocols.job import TurnOutput
from protocols.types import Cid


class LedgerProgram(NamedTuple):
    """The behaviour of one version of a modelled service's program."""

    own_words: int = 0
    """The number of words that precede the requests in a turn's command."""
    writes_answers: bool = False
    update: str = ""
    """The id of the update that brings this program, or "" for a service's first program."""
    fault: str = ""
    """The `ProgramFault` of every turn, or "" if the program works."""


class _Turn(NamedTuple):
    previous: Cid | None
    requests: tuple[str, ...]
    program: LedgerProgram


class ModelledLedgers:
    """Records the turns that workers run, including those whose output is never committed."""

    def __init__(self) -> None:
        self.programs: dict[Cid | None, LedgerProgram] = {}
        """The programs of all modelled services, by their blobs."""
        self._turns: dict[Cid, _Turn] = {}
        """The turn that has computed each state."""
        self._killed: set[str] = set()
        """The texts of the requests whose program has already been killed."""

    def take_kill(self, shard: RunShard) -> bool:
        """Return whether a run is killed from outside, which each request causes at most once."""
        if "kill" not in self.faults_of(shard):
            return False
        due = {text for text in shard.command if text.endswith(" kill")} - self._killed
        self._killed |= due
        return bool(due)

    def faults_of(self, shard: RunShard) -> set[str]:
        """Return the faults that a run has because of a service's program or its requests."""
        program = self.programs.get(shard.model)
        if program is None:
            return set()
        texts = shard.command[program.own_words :]
        return {program.fault, *(text.partition(" ")[2] for text in texts)} - {""}

    def completed(self, shard: RunShard, finished: ShardFinished) -> ShardFinished:
        """Record the output of a service's turn, and return its result with any answers."""
        program = self.programs.get(shard.model)
        if program is None or finished.output is None:
            return finished
        previous = shard.inputs[0] if shard.inputs else None
        requests = tuple(text.partition(" ")[0] for text in shard.command[program.own_words :])
        self._turns[finished.output] = _Turn(previous, requests, program)
        has_extra = "extra-answer" in self.faults_of(shard)
        if not shard.is_turn or not (program.writes_answers or has_extra):
            return finished
        numbered = enumerate(requests, len(self.entries(previous)) + 1)
        lines = "".join(f"{number}\n" for number, _ in numbered) + "extra\n" * has_extra
        return replace(finished, turn=TurnOutput(answers=lines.encode()))

    def entries(self, state: Cid | None) -> tuple[str, ...]:
        """Return the requests that a state contains, oldest first."""
        entries: list[str] = []
        while state in self._turns:
            state, requests, _ = self._turns[state]
            entries += reversed(requests)
        return tuple(reversed(entries))

    def program_of(self, state: Cid | None) -> LedgerProgram:
        """Return the program that has computed a state, or a default one if no turn has."""
        return self._turns[state].program if state in self._turns else LedgerProgram()
