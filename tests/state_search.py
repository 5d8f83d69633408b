"""A breadth-first search over all states of a model (explicit-state model checking)."""

import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class SearchResult:
    """The outcome of a search. Its text is a report for a person."""

    states: int
    """The number of distinct states that were reached."""
    cpu_s: float
    """The CPU time that the search took."""
    breach: str | None = None
    """The first breach that was found, or None if every reachable state is safe."""
    path: tuple[str, ...] = ()
    """A shortest sequence of steps from the initial state to the breach."""

    def __str__(self) -> str:
        summary = f"{self.states:,} states in {self.cpu_s:.1f} s: {self.breach or 'no breach'}"
        steps = [f"{number:4}. {step}" for number, step in enumerate(self.path, 1)]
        return "\n".join([summary, *steps])


def search[State](
    initial: State,
    steps: Callable[[State], Iterable[tuple[object, State]]],
    breach: Callable[[State], str | None],
    *,
    key: Callable[[State], Hashable] = lambda state: state,
    states_max: int = 5_000_000,
) -> SearchResult:
    """Visit every state that is reachable from `initial`, and stop at the first breach.

    Args:
        steps: Yields a label and the next state for each step that is possible in a state. It must
            not change its argument. A label is turned into text only if it is on the reported path.
        breach: Describes what is wrong with a state, or returns None if it is safe.
        key: Identifies a state. Only the first state with each key is checked and expanded.
        states_max: The search fails beyond this many states, so it never passes unfinished.
    """
    began = time.process_time()
    parents: dict[Hashable, tuple[Hashable, object] | None] = {key(initial): None}

    def failure(found: str, last: Hashable) -> SearchResult:
        path: list[str] = []
        while (parent := parents[last]) is not None:
            last, label = parent
            path.append(str(label))
        return SearchResult(len(parents), time.process_time() - began, found, tuple(path[::-1]))

    if found := breach(initial):
        return failure(found, key(initial))
    frontier = deque([(key(initial), initial)])
    while frontier:
        state_key, state = frontier.popleft()
        for label, successor in steps(state):
            successor_key = key(successor)
            if successor_key in parents:
                continue
            parents[successor_key] = (state_key, label)
            if found := breach(successor):
                return failure(found, successor_key)
            frontier.append((successor_key, successor))
        assert len(parents) <= states_max, f"the model has more than {states_max:,} states"
    return SearchResult(len(parents), time.process_time() - began)
