"""The interface between a simulated world and the real code that runs beside its nodes."""

from typing import Protocol

from meshd.core import Effect, Event
from sim.engine.host import Host
from sim.engine.modelled_residents import ResidentEffect
from sim.engine.program_shards import ProgramOrder, ProgramResult


class ApplicationHooks(Protocol):
    """The calls by which a world drives the streams and served models that run beside its nodes."""

    def on_started(self, host: Host) -> None:
        """Restore what the applications of a host had saved before its node crashed."""

    def on_killed(self, host: Host) -> None:
        """Stop the applications of a host whose node has crashed."""

    def on_wiped(self, host: Host) -> None:
        """Erase the files of a host's applications."""

    def on_event(self, host: Host, event: Event) -> None:
        """Observe an event that a host's node is about to handle."""

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Observe something that a host's node reports, such as the arrival of a payload."""

    def run_piped(self, host: Host, run: str) -> None:
        """Start the program of a piped shard."""

    def run_real(self, order: ProgramOrder) -> ProgramResult:
        """Run the program of a client's shard, and wait for it in real time."""

    def on_resident(self, host: Host, effect: ResidentEffect) -> None:
        """Start or end a client's resident program, or delete its folder."""

    def on_starved(self, host: Host) -> None:
        """Kill the clients' resident programs on a host that has run out of memory."""
