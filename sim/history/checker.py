"""The check of all promises against one history, as a pure function."""

from sim.history.applications import check_models, check_streams
from sim.history.entries import History
from sim.history.jobs import Waive, check_jobs
from sim.history.letters import check_letters
from sim.history.operations import Anomaly, Operations
from sim.history.services import check_services


def check_history(history: History, waive: Waive = lambda name, applies: applies) -> list[Anomaly]:
    """Return every way in which a history breaks a promise, given the faults that it lists.

    Promises that something happens eventually are checked against the final reads. A history
    without any is checked for safety only.

    Args:
        waive: Is asked about each anomaly that a lost disk may excuse, and can count them.
    """
    operations = Operations.from_history(history)
    jobs = check_jobs(operations, waive)
    letters = check_letters(operations, waive)
    services = check_services(operations, waive)
    return [*jobs, *letters, *services, *check_streams(operations), *check_models(operations)]
