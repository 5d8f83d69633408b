"""Planted bugs that only a lasting fault shows, which is why they are not among `tests/mutants`."""

from collections.abc import Callable
from typing import NamedTuple

from pytest import MonkeyPatch

from meshd.routing import router
from meshd.routing.overlay import Overlay
from meshd.scheduler.jobs.coordinator.setback_table import SETBACKS, Cause
from meshd.scheduler.jobs.outputs import publications
from meshd.scheduler.placement.eligibility import FailedNodes
from meshd.scheduler.services.turn_driver import TurnDriver
from tests.instants.lasting.lasting_rules import NO_WORSE_THAN_DEAD, SAME_OUTCOME


class Bug(NamedTuple):
    """A planted bug, with a cell that catches it and the rule that it breaks there."""

    plant: Callable[[MonkeyPatch], None]
    cell: str
    rule: str


def predictions_cross_drained_nodes(patch: MonkeyPatch) -> None:
    patch.setattr(router, "Overlay", lambda **parts: Overlay(**parts | {"drained": frozenset()}))


def fetch_timeout_costs_a_retry(patch: MonkeyPatch) -> None:
    patch.setitem(SETBACKS, Cause.TRANSIENT, SETBACKS[Cause.RUN_FAILED])


def absent_second_holder_costs_a_retry(patch: MonkeyPatch) -> None:
    patch.setattr(publications, "HOLDER_GONE", "no-second-holder")


def service_stays_on_a_failing_node(patch: MonkeyPatch) -> None:
    original = TurnDriver._stays

    def stays(driver, service, *times):
        service.excluded = FailedNodes()
        return original(driver, service, *times)

    patch.setattr(TurnDriver, "_stays", stays)


BUGS = (
    Bug(predictions_cross_drained_nodes, "plain:passes:drained:d:before:15m", NO_WORSE_THAN_DEAD),
    Bug(fetch_timeout_costs_a_retry, "files:line:dead:d:before:15m", SAME_OUTCOME),
    Bug(absent_second_holder_costs_a_retry, "operators:line:isolated:c:before:15m", SAME_OUTCOME),
    Bug(service_stays_on_a_failing_node, "service:ring:full:c:before:15m", NO_WORSE_THAN_DEAD),
)
