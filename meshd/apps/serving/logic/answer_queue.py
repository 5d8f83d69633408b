"""A client's bounded first-in, first-out queue for the responses of one language model."""

from meshd.apps.serving.logic.kv_caches import ANSWERS_MAX
from protocols.errors import MeshError

WAITING_ANSWERS_MAX = 256
"""Maximum number of responses of one model that wait at a daemon for their turn to run."""


class AnswerQueue[Ticket]:
    """The responses that were requested and have not ended. The oldest `ANSWERS_MAX` may run."""

    def __init__(self) -> None:
        self._tickets: list[Ticket] = []

    @property
    def running(self) -> list[Ticket]:
        return self._tickets[:ANSWERS_MAX]

    @property
    def waiting(self) -> list[Ticket]:
        return self._tickets[ANSWERS_MAX:]

    def enter(self, ticket: Ticket) -> None:
        """Add a response at the end of the queue.

        Raises:
            MeshError: "replica-busy" if `WAITING_ANSWERS_MAX` responses are already waiting.
        """
        if len(self.waiting) >= WAITING_ANSWERS_MAX:
            message = f"{WAITING_ANSWERS_MAX} requests are already waiting for this model"
            raise MeshError("replica-busy", f"{message}; retry later, or send fewer at once")
        self._tickets.append(ticket)

    def leave(self, ticket: Ticket) -> None:
        """Remove a response that has ended or was cancelled, whether or not it was running."""
        self._tickets.remove(ticket)
