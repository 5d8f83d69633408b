"""`TurnCounter`, which keeps a run's count of service turns when nodes are lost."""

from collections.abc import Hashable, Iterable

from meshd.node.node import Node


class TurnCounter:
    """Remembers the highest turn of each service, so that a repeated turn counts once."""

    def __init__(self) -> None:
        self._turns: dict[Hashable, int] = {}

    def record(self, service: Hashable, turn: int) -> None:
        """Record that the service with this key has completed a turn."""
        self._turns[service] = max(turn, self._turns.get(service, 0))

    def read(self, name: str, node: Node) -> None:
        """Record the turns of the named node's services that have no guardians.

        Those report no turns, so call this before the node ends or a service's name is reused.
        """
        for service in node.services.view():
            self.record((name, service.name, service.row.begun_at), service.row.turn)

    def total(self, running: Iterable[tuple[str, Node]] = ()) -> int:
        """Return the number of turns so far, after reading the running nodes with these names."""
        for name, node in running:
            self.read(name, node)
        return sum(self._turns.values())
