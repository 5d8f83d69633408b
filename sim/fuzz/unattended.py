"""Random small disks, damage, wrong clocks, retentions and renewals, around standing jobs."""

import dataclasses
from collections import Counter
from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.mesh_tables import Cable, Hardware
from protocols.types import SECOND
from sim.faults.registry import SMALL_DISK, UNATTENDED_FAULTS, FaultScope, format_seconds
from sim.scenario.actions import Action, Publish, Renew, Standing, Wipe
from sim.scenario.schema import ContactWindow, Liveness, NodeRules, Scenario

UNATTENDED_FIRST_SEED = 2_000_000
"""The first seed with unattended nodes. Earlier seeds keep the scenarios that they had."""

PASS_EVERY_S = 200
"""Interval between the passes of each satellite of a small mesh that has passes."""

STORE_MB = 4
"""The capacity of a small disk, which about a dozen of the largest files fill."""

FILE_SIZES = (100, 60_000, 300_000)
"""The sizes of published files: below one block, one piece, and several pieces."""


def small_mesh(rng: Random, name: str) -> tuple[Scenario, FaultScope]:
    """Return a scenario of a station and up to three satellites, and the scope of its faults.

    It has no work yet. Heartbeats are modelled, so that it runs in about a second.
    """
    satellites = tuple(f"s{number}" for number in range(rng.choice((1, 1, 2, 3))))
    edges = tuple(("g", sat) for sat in satellites)
    has_passes = rng.random() < 0.5
    busy_s, recovery_s = (3 * PASS_EVERY_S, 7 * PASS_EVERY_S) if has_passes else (120, 400)
    contacts = tuple(
        ContactWindow(edge, f"{begin}s", f"{begin + 60}s")
        for number, edge in enumerate(edges)
        for begin in range(20 * number, busy_s + recovery_s + 3 * PASS_EVERY_S, PASS_EVERY_S)
    )
    end = f"{busy_s + recovery_s + 150}s"
    scenario = Scenario(
        name=name,
        question="Is nothing lost or falsified on nodes that nobody attends?",
        method="",
        expectation="No invariant breaks, and every file has one result.",
        duration=end,
        members=("g", *satellites),
        cables=() if has_passes else tuple(map(Cable, edges)),
        contacts=contacts if has_passes else (),
        node=NodeRules(commit=f"{rng.choice((0, 10, 80))}ms", operators=rng.choice((0, 0, 1))),
        liveness=Liveness(f"{busy_s}s", f"{recovery_s + 150}s"),
        sample_every=end,
    )
    return scenario, FaultScope(scenario.members, edges, 10, busy_s - 1)


class UnattendedNodes:
    """Adds standing jobs and their files to a scenario, with the troubles of a long mission.

    Args:
        scope: The nodes, of which the first is the standing jobs' origin.
        faults: The counter to which each fault that is drawn is added.
    """

    def __init__(self, rng: Random, scope: FaultScope, faults: Counter[str]) -> None:
        self._rng = rng
        self._scope = scope
        self._faults = faults
        self._origin = scope.names[0]
        others = scope.names[1:]
        self._members = tuple(sorted(rng.sample(others, rng.randint(1, min(3, len(others))))))

    def added_to(self, scenario: Scenario) -> Scenario:
        """Return the scenario with the further keys and actions."""
        rng = self._rng
        timeline = [*self._standing_jobs(), *self._files()]
        names = (self._origin, *self._members, *self._members)
        scope = dataclasses.replace(self._scope, names=names)
        for name, fault in UNATTENDED_FAULTS.items():
            for _ in range(rng.choice((0, 0, 1, 2, 4))):
                timeline += fault.draw(rng, scope)
                self._faults[name] += 1
        if rng.random() < 0.1:
            timeline.append(Wipe(nodes=(rng.choice(names),), at=self._at()))
            self._faults["lost disk"] += 1
        hardware = [self._origin_storage()]
        hardware += [self._member_storage(name) for name in self._members]
        tables = tuple(each for each in hardware if each != Hardware(each.nodes))
        scenario = replace(
            scenario,
            hardware=(*(scenario.hardware or ()), *tables) or UNSET,
            timeline=(*scenario.timeline, *timeline),
        )
        scenario = self._with_renewal(scenario) if scenario.node.operators else scenario
        return _with_large_results(scenario) if rng.random() < 0.15 else scenario

    def _at(self) -> str:
        return format_seconds(self._rng.uniform(self._scope.begin_s, self._scope.finish_s))

    def _standing_jobs(self) -> list[Action]:
        """Return one or two jobs whose patterns overlap, and perhaps new programs for them."""
        rng = self._rng
        actions: list[Action] = []
        for number, pattern in enumerate(("**", "a/*")[: rng.choice((1, 1, 2))]):
            job = Standing(
                source=self._origin,
                on=self._members,
                name=f"standing-{number}",
                pattern=pattern,
                at=self._at() if number else "5s",
                estimate_s=rng.choice((0.1, 1.0, 3.0)),
                model_bytes=rng.choice((1_000, 60_000)),
                output_bytes=rng.choice((64, 20_000)),
                urgent_bytes=rng.choice((0, 30_000)),
                remove_files=rng.choice((True, True, UNSET)),
            )
            actions.append(job)
            for _ in range(0 if number else rng.choice((0, 0, 1, 2))):
                actions.append(replace(job, replace=True, at=self._at()))
        return actions

    def _files(self) -> list[Action]:
        """Return bursts of publications, some of which replace an earlier file."""
        rng = self._rng
        files: list[Action] = []
        for _ in range(rng.randint(2, 5)):
            source = rng.choice(self._members)
            at_s = rng.uniform(self._scope.begin_s, self._scope.finish_s)
            gap_s = rng.choice((0.01, 0.5, 3.0))
            size = rng.choice((*FILE_SIZES, FILE_SIZES[-1]))
            for number in range(rng.choice((1, 4, 16))):
                name = f"{rng.choice('ab')}/{rng.randrange(100)}"
                at = format_seconds(min(at_s + number * gap_s, self._scope.finish_s))
                urgent = rng.random() < 0.2
                files.append(
                    Publish(source=source, name=name, size_bytes=size, urgent=urgent, at=at)
                )
        return files

    def _origin_storage(self) -> Hardware:
        rng = self._rng
        return Hardware(
            self._origin,
            results_max_age=rng.choice((UNSET, UNSET, "100s", "30d")),
            results_max_mb=rng.choice((UNSET, UNSET, UNSET, 1)),
        )

    def _member_storage(self, name: str) -> Hardware:
        rng = self._rng
        is_small = rng.random() < 0.6
        self._faults.update([SMALL_DISK] * is_small)
        return Hardware(
            name,
            blobs_max_mb=rng.choice((STORE_MB // 2, STORE_MB)) if is_small else UNSET,
            files_max_age=rng.choice((UNSET, UNSET, "40s", "30d")),
            files_max_mb=rng.choice((UNSET, UNSET, UNSET, 1)),
        )

    def _with_renewal(self, scenario: Scenario) -> Scenario:
        """Let the certificates end during the recovery, so that the mesh needs their renewal.

        A fault may take the first renewal with it, so the operator repeats it after the faults.
        """
        again_s = self._scope.finish_s + 10
        ends_s = (again_s + scenario.duration_ns / SECOND) / 2
        first = Renew(source=self._origin, nodes="*", lifetime="30d", at=self._at())
        again = replace(first, lifetime="365d", at=format_seconds(again_s))
        return replace(
            scenario,
            node=replace(scenario.node, certificate_lifetime=format_seconds(ends_s)),
            timeline=(*scenario.timeline, first, again),
        )


def _with_large_results(scenario: Scenario) -> Scenario:
    """Make each result as large as the largest file, so that a small disk has no room for some."""
    timeline = (
        replace(action, output_bytes=FILE_SIZES[-1]) if isinstance(action, Standing) else action
        for action in scenario.timeline
    )
    return replace(scenario, timeline=tuple(timeline))
