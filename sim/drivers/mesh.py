"""The interface through which scenarios and scripts control a mesh under any driver."""

from typing import Protocol

from protocols.types import Instant, JobId
from sim.outcomes.outcome import JobOutcome, Outcome
from sim.outcomes.recorder import OutcomeRecorder
from sim.scenario.actions import Action


class Mesh(Protocol):
    """A mesh of nodes that runs under one of the drivers `heap`, `full` and `real`.

    The implementations are in discrete_event.py, simulated_time.py and real_time.py. Callers let
    time pass with `run_until`, which waits in real time under `real` and in simulated time
    otherwise. Under `heap`, no method ever suspends.
    """

    driver: str
    seed: int
    start: Instant
    names: tuple[str, ...]
    """The names of all nodes, in the order of the contact plan."""
    recorder: OutcomeRecorder

    @property
    def now(self) -> Instant:
        """The current mission time."""
        ...

    async def run_until(self, at: Instant) -> None:
        """Run the mesh up to and including the mission time `at`."""
        ...

    async def run_until_arrival(self, at: Instant) -> None:
        """Run as `run_until` does, but stop as soon as the recorder has a new arrival."""
        ...

    def is_up(self, name: str) -> bool:
        """Return whether the node of this name is running."""
        ...

    def check_possible(self, action: Action) -> None:
        """Raise `InputError` "unsupported-action" if this mesh can never perform the action."""
        ...

    async def act(self, action: Action) -> str:
        """Perform an action immediately, ignoring its `at` field.

        Nodes must be given by their exact names, not by patterns.

        Returns:
            The id of the packet, letter or job that the action created, or "" if there is none.

        Raises:
            InputError: "unsupported-action" if this driver cannot perform the action.
        """
        ...

    async def sample(self) -> None:
        """Record the current values of the mesh's time series, which `outcome` returns later."""
        ...

    async def busiest_holder(self) -> str:
        """Return the name of the node with the most unfinished shards, or "" if there are none.

        Shards of all jobs are counted, and ties are broken by name.
        """
        ...

    async def job(self, key: JobId) -> JobOutcome:
        """Return the outcome so far of the job with this key in `recorder.jobs`."""
        ...

    async def finish(self) -> None:
        """Bring the mesh's state up to date at the end of a run, and check it.

        Raises:
            Violation: If a packet has vanished without an explanation, or if the final state of a
                simulated node violates an invariant.
        """
        ...

    async def outcome(self) -> Outcome:
        """Return the results so far: all packets, letters, jobs, samples and counters.

        This may be called at any time. It checks nothing, and does not change the run.
        """
        ...
