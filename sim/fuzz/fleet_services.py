"""The services of the swarm's fleets without lasers.

They have a random stream of their own, so they change none of a fleet's passes, jobs or faults.
"""

from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Action, AskServiceAction, Drain, Serve
from sim.scenario.schema import Scenario

SERVICE_SHARE = 1 / 2
"""Probability that a fleet whose stations take work gets a service."""

REQUESTS = 6
"""Number of requests that such a service gets."""

ASKING_S = 120
"""Time after the start of the service within which all requests are sent, in seconds."""


def with_fleet_service(rng: Random, scenario: Scenario, stations: tuple[str, ...]) -> Scenario:
    """Add a service to some fleets, which starts while a satellite that is about to set is near.

    The service has guardians if there is a station for each one. It ends after a few turns,
    because hours of heartbeats would be slow to simulate.
    """
    is_drained = any(isinstance(action, Drain) for action in scenario.timeline)
    if is_drained or rng.random() >= SERVICE_SHARE:
        return scenario
    first_pass = scenario.contacts[0]
    start_s = max(10.0, parse_duration(first_pass.finish) / SECOND - rng.uniform(1, 30))
    is_guarded = len(stations) >= 3
    serve = Serve(
        source=rng.choice(stations),
        at=format_seconds(start_s),
        guardians=3 if is_guarded else 1,
        turns=2 * REQUESTS,
        every=format_seconds(ASKING_S / REQUESTS),
        estimate_s=0.3,
        answers=rng.random() < 0.5,
    )
    actions: list[Action] = [replace(serve, on=stations) if rng.random() < 0.5 else serve]
    for number in range(REQUESTS):
        ask = AskServiceAction(
            source=rng.choice(stations) if is_guarded else serve.source,
            id=f"r{number}" if is_guarded else "",
            at=format_seconds(start_s + rng.uniform(1, ASKING_S)),
            causes="kill" if rng.random() < 0.2 else UNSET,
        )
        actions.append(ask)
    return replace(scenario, timeline=(*scenario.timeline, *actions))
