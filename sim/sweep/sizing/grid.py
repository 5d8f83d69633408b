"""Turns the arguments of `meshsim size` into an ordered grid of candidate fleets."""

import itertools
import json
import math
import re
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from sim.scenario.actions import ServeModel
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile
from sim.scenario.overrides import Override, parse_override
from sim.scenario.request_span import covered_requests
from sim.scenario.schema import Scenario
from sim.sweep.trial import Axis, Trial, trials_of

CANDIDATES_MAX = 10_000
"""Maximum number of fleets in one grid."""

STARTS_WITHIN = "24h"
"""Period from which start times are sampled if a scenario with orbits has no `epoch_within`."""

_RANGE = re.compile(r"(\d{1,18})\.\.(\d{1,18})(?::(\d{1,18}))?", re.ASCII)
"""Pattern for an inclusive range of whole numbers with an optional step, such as `6..24:6`."""

_WALKER = re.compile(r"([^+]*:)\d+/([1-9]\d*)(/\d+(?:[/:][^/:+]+)?)", re.ASCII)
"""Pattern for the code of one shell. It captures the orbit, the number of planes, and the rest."""


class Candidate(NamedTuple):
    """One fleet of a grid, with a trial for each start time."""

    values: tuple[Override, ...]
    """Each `--vary` key with its value as the user wrote it, such as `("satellites", "12")`."""
    trials: tuple[Trial, ...]
    requests: int = 0
    """The number of requests in the scenario, without those of a script."""


class Grid(NamedTuple):
    """All candidates of a search, smallest first."""

    document: ScenarioFile
    """The scenario that the candidates vary, with the period of its start times."""
    axes: tuple[Axis, ...]
    """The scenario keys and values for which the `--vary` arguments stand."""
    candidates: tuple[Candidate, ...]


def grid_of(document: ScenarioFile, texts: Sequence[str], seeds: Sequence[int]) -> Grid:
    """Return every combination of the `--vary` arguments, ordered by the first key first.

    Raises:
        ScenarioError: If an argument is malformed, or a combination is not a valid scenario.
    """
    scenario = document.scenario
    if not (scenario.epoch_within or scenario.members or scenario.bookings):
        document = document.with_scenario(replace(scenario, epoch_within=STARTS_WITHIN))
    varied = [_expanded(*parse_override(text), scenario) for text in texts]
    if "replicas" in dict(varied):
        document = document.with_scenario(_without_autoscaling(document.scenario))
    axes = tuple(_scenario_axis(key, values, scenario) for key, values in varied)
    paths = [path for path, _ in axes]
    for path in paths:
        if paths.count(path) > 1:
            raise ScenarioError("two --vary options change this key: keep one of them", path)
    if (count := math.prod(len(values) for _, values in axes)) > CANDIDATES_MAX:
        limit = f"a search has at most {CANDIDATES_MAX:,} candidates, but this one has {count:,}"
        raise ScenarioError(f"{limit}; give fewer --vary values")
    trials = iter(trials_of(document, axes, "heap", seeds))
    choices = ([(key, value) for value in values] for key, values in varied)
    candidates = (
        _candidate(values, tuple(itertools.islice(trials, len(seeds))))
        for values in itertools.product(*choices)
    )
    return Grid(document, axes, tuple(candidates))


def _candidate(values: tuple[Override, ...], trials: tuple[Trial, ...]) -> Candidate:
    """Return a candidate, or raise `ScenarioError` if its runs would cut requests off."""
    document = trials[0].document
    try:
        count = covered_requests(document.scenario, document.folder)
    except ScenarioError as error:
        raise document.with_location(error) from None
    return Candidate(values, trials, count)


def _expanded(key: str, items: Sequence[str], scenario: Scenario) -> Axis:
    """Replace each range by its numbers. A range of satellites has only multiples of the planes."""
    values: dict[str, None] = {}
    for item in items:
        if (match := _RANGE.fullmatch(item)) is None:
            if re.fullmatch(r"[-\d.]*\.\.[-\d.:]*", item):
                raise ScenarioError(f"write a range as 1..6 or 6..24:6, not {item!r}", key)
            values[item] = None
            continue
        first = int(match[1])
        step = int(match[3] or 1)
        if key == "satellites" and scenario.constellation and not match[3]:
            step = int(_walker_of(scenario)[2])
            first += -first % step
        numbers = range(first, int(match[2]) + 1, step) if step else ()
        if not 0 < len(numbers) <= CANDIDATES_MAX:
            message = f"{item!r} gives {len(numbers):,} values, not 1 to {CANDIDATES_MAX:,}"
            raise ScenarioError(f"{message}: write a range as 1..6 or 6..24:6", key)
        values |= dict.fromkeys(map(str, numbers))
    return key, tuple(values)


def _scenario_axis(key: str, values: tuple[str, ...], scenario: Scenario) -> Axis:
    """Translate a short key, such as `satellites`, into the scenario key that it stands for."""
    if key in ("gpus", "array_w"):
        return f"node.{key}", values
    if key == "replicas":
        return f"timeline[{_model_index(scenario)}].replicas", values
    is_count = key == "satellites" or (key == "stations" and not values[0].startswith("["))
    if not is_count:
        return key, values
    if scenario.members:
        raise ScenarioError("`members` has no orbits: give a `constellation` to vary this", key)
    for value in values:
        if not re.fullmatch(r"[1-9]\d{0,17}", value, re.ASCII):
            raise ScenarioError(f"give whole numbers above 0, not {value!r}", key)
    counts = [int(value) for value in values]
    if key == "stations":
        if max(counts) > len(scenario.stations):
            message = f"the scenario lists only {len(scenario.stations)} stations"
            raise ScenarioError(f"{message}: add more, in the order in which you would build", key)
        lists = (scenario.stations[:count] for count in counts)
        return key, tuple(json.dumps(each, ensure_ascii=False) for each in lists)
    if scenario.catalog:
        return "subset.count_max", values
    orbit, planes, rest = _walker_of(scenario).groups()
    for count in counts:
        if count % int(planes):
            message = f"{count} satellites do not fill the constellation's {planes} planes evenly"
            raise ScenarioError(f"{message}: give multiples, or vary `constellation`", key)
    return "constellation", tuple(f"{orbit}{count}/{planes}{rest}" for count in counts)


def _model_index(scenario: Scenario) -> int:
    """Return the position in the timeline of the only action that serves or updates a model."""
    found = [n for n, action in enumerate(scenario.timeline) if isinstance(action, ServeModel)]
    if len(found) != 1:
        message = f"the timeline serves or updates {len(found)} models, not one"
        raise ScenarioError(f"{message}: vary a key such as timeline[0].replicas", "replicas")
    return found[0]


def _without_autoscaling(scenario: Scenario) -> Scenario:
    """Keep a model at its `replicas`, unless it sets a `replicas_max` of its own."""
    index = _model_index(scenario)
    model = scenario.timeline[index]
    assert isinstance(model, ServeModel)
    timeline = list(scenario.timeline)
    timeline[index] = replace(model, replicas_max=model.replicas_max or 1)
    return replace(scenario, timeline=tuple(timeline))


def _walker_of(scenario: Scenario) -> re.Match[str]:
    match = _WALKER.fullmatch(scenario.constellation.strip())
    if match is None:
        advice = "write it as the code of one shell, such as D:780:86.4:66/6/3"
        message = f"cannot vary the satellites of {scenario.constellation!r}: {advice}"
        raise ScenarioError(message, "constellation")
    return match
