"""The meaning of the states of modelled services, each of which is an append-only ledger.

A modelled turn outputs a hash of the previous state and of its requests, so the states form a hash
chain. `ModelledLedgers` remembers what each hash was made of, and so can read any state as the list
of the requests that led to it, whatever the nodes believe.
"""

from __future__ import annotations

from meshd.core import RunShard
from protocols.jobspec import JobSpec
from protocols.types import Cid


class ModelledLedgers:
    """Records the turns that workers run, including those whose output is never committed."""

    def __init__(self) -> None:
        self._own_words: dict[Cid | None, int] = {}
        """The number of words that precede the requests in a turn's command, by program."""
        self._turns: dict[Cid, tuple[Cid | None, tuple[str, ...]]] = {}
        """The previous state and the requests from which each state was computed."""

    def add_service(self, turn: JobSpec) -> None:
        """Record the runs of a service's program from now on."""
        self._own_words[turn.model] = len(turn.shards[0].command)

    def on_output(self, shard: RunShard, output: Cid) -> None:
        """Record the output of a run, if that is a turn of a service."""
        if shard.model in self._own_words:
            requests = shard.command[self._own_words[shard.model] :]
            self._turns[output] = (shard.inputs[0] if shard.inputs else None, requests)

    def entries(self, state: Cid | None) -> tuple[str, ...]:
        """Return the requests that a state contains, oldest first."""
        entries: list[str] = []
        while state in self._turns:
            state, requests = self._turns[state]
            entries += reversed(requests)
        return tuple(reversed(entries))
