"""The logs of the services with guardians that this node leads or has led. None is stored."""

from collections import deque
from dataclasses import dataclass

from meshd.scheduler.services.service import LoggedTurn


@dataclass(slots=True)
class LeaderLog:
    """The log of one service over all the terms in which this node has led it since its start."""

    entries: deque[LoggedTurn]
    turns: int = 0
    """Number of turns that were committed in those terms, with or without an entry."""
    last_turn: int | None = None
    """The latest turn that has been counted, or None while this node does not lead."""

    def count(self, turn: int, *, is_leader: bool) -> None:
        """Count the turns up to a newly committed one, if this node has led them."""
        if is_leader and self.last_turn is not None:
            self.turns += turn - self.last_turn
        self.last_turn = turn if is_leader else None
