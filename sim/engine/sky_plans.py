"""The contact plans of simulated nodes, each of which plans from the versions that it holds.

This is the simulator's counterpart of a daemon's planner. Plans take no simulated time to build.
They reach to the end of a short run. In a long one they roll, as a daemon's longest plans do.
"""

from dataclasses import dataclass

from meshd.cluster.retirements import retirements_in
from meshd.core import HeldVersion, PlanLoaded, RetiredSite, RetirementsChanged, SkyVersionsHeld
from meshd.core.health import ProblemsFound
from meshd.network.sky.authority import usable_version
from meshd.node.health.orbit import orbit_problems
from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan
from meshd.orbits.contacts.plan_builder import sky_of
from meshd.orbits.sky import Sky
from meshd.orbits.sky.timescale import DAY
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from meshd.routing.own_rule import check_rule
from protocols.types import HOUR, Instant
from sim.engine.host import Host
from sim.engine.medium import Medium
from sim.engine.simulator import Simulator

LOOK_BACK_NS = 2 * HOUR
"""Time before a version from which its plan begins, which is the most that a daemon's does."""

HORIZON_NS = 7 * DAY
"""Time for which a rolling plan outlasts its day, which is the most that a daemon plans ahead."""

ROLLING_PLANS_MAX = 4
"""Maximum number of rolling plans that are cached."""


class SkyPlans:
    """A cache of the plans of one run, which the nodes with equal skies share.

    Args:
        first: The plan of the constellation without versions, which covers the whole run.
        nodes: The names of the run's nodes, between which a user's routing rule is tried.
    """

    def __init__(self, policy: LinkPolicy, first: ContactPlan, nodes: tuple[str, ...]) -> None:
        self._nodes = nodes
        self.policy = policy
        self._first = first
        self._plans = {(first.sky_digest, first.start, first.end): first}
        self._rolling: dict[tuple[str, Instant], ContactPlan] = {}
        self.rolls = first.end - first.start > DAY + HORIZON_NS
        """Whether the run is so long that nodes get a new plan every day."""

    def plan_of(self, sky: Sky, since: Instant, until: Instant | None = None) -> ContactPlan:
        """Return the plan of a constellation that is in effect from an instant.

        Args:
            until: The instant at which the next constellation takes effect. In a long run the plan
                ends soon after it, or the time for planning would grow with the square of the run.
        """
        end = self._first.end
        start = max(self._first.start, min(since, end) - LOOK_BACK_NS)
        if self.rolls and since and until is not None:
            end = min(end, until + LOOK_BACK_NS)
        key = sky.digest, start, end
        if key not in self._plans:
            self._plans[key] = check_rule(build_plan(sky, self.policy, start, end), self._nodes)
        return self._plans[key]

    def rolling_plan(self, sky: Sky, now: Instant) -> ContactPlan:
        """Return a constellation's plan for the day that a node's clock shows, right or wrong."""
        key = sky.digest, now // DAY
        if key not in self._rolling:
            midnight = now - now % DAY
            window = midnight - LOOK_BACK_NS, midnight + DAY + HORIZON_NS
            yesterday = self._rolling.get((sky.digest, now // DAY - 1))
            plan = build_plan(sky, self.policy, *window, yesterday)
            self._rolling[key] = check_rule(plan, self._nodes)
            if len(self._rolling) > ROLLING_PLANS_MAX:
                del self._rolling[next(iter(self._rolling))]
        return self._rolling[key]


@dataclass(slots=True)
class _Planner:
    """The inputs and the last result of one running node's planning."""

    held: tuple[HeldVersion, ...] = ()
    retired: tuple[RetiredSite, ...] = ()
    plan: ContactPlan | None = None
    day: int = 0
    """The day of a rolling plan, counted from the Unix epoch."""
    problems: tuple[tuple[str, str], ...] | None = None
    """The problems of its orbit that the node was told last, or None if it has not been told."""
    wake_at: Instant | None = None


class NodePlanners:
    """Gives each node a new plan when one of its versions takes effect, or arrives late.

    Args:
        first: The constellation in the files of the nodes that exist from the start.
    """

    def __init__(self, simulator: Simulator, medium: Medium, plans: SkyPlans, first: Sky) -> None:
        self._simulator = simulator
        self._medium = medium
        self._plans = plans
        self._first = first
        self.files: dict[str, tuple[Sky, Instant]] = {}
        """The constellation in the files of each node that joins later, and its time, by name."""
        self._planners: dict[int, _Planner] = {}
        self._versions: dict[HeldVersion, SkyVersion] = {}
        self._skies: dict[tuple[str, tuple[HeldVersion, ...]], Sky] = {}

    def on_start(self, host: Host) -> None:
        """Forget what a host's previous node has held."""
        self._planners[host.index] = _Planner()
        self.on_clock_set(host)

    def on_clock_set(self, host: Host) -> None:
        """Let a node's rolling plan follow its clock, which may show another day."""
        if self._plans.rolls and host.index in self._planners:
            self._wake_at(host, self._simulator.now)

    def on_held(self, host: Host, effect: SkyVersionsHeld) -> None:
        """Decode the versions that a node holds, and schedule the plan that they call for."""
        for held in effect.versions:
            if held not in self._versions:
                data = host.blobs.get(held.listed.cid)
                if data is None:
                    return  # The node has released it for a later manifest, whose effect follows.
                self._versions[held] = usable_version(held, data, host.config.trust)[0]
        planner = self._planners[host.index]
        planner.held = effect.versions
        retired = retirements_in(self._first, self.versions_of(host))
        if retired != planner.retired:
            planner.retired = retired
            self._simulator.post(host, RetirementsChanged(retired))
        self._wake_at(host, self._simulator.now)

    def versions_of(self, host: Host) -> list[SkyVersion]:
        """Return the decoded versions that a running node holds."""
        return [self._versions[held] for held in self._planners[host.index].held]

    def plan_of(self, host: Host) -> ContactPlan:
        """Return the plan that a running node should have now, and note that it is given it."""
        planner = self._planners[host.index]
        now = host.local_time(self._simulator.now)
        due = tuple(held for held in planner.held if held.listed.at <= now)
        files, since = self.files.get(host.name, (self._first, 0))
        key = files.digest, due
        if key not in self._skies:
            self._skies[key] = sky_with_versions(files, self.versions_of(host), now)
        sky = self._skies[key]
        is_outdated = planner.plan is None or planner.plan.sky_digest != sky.digest
        if self._plans.rolls and (is_outdated or planner.day != now // DAY):
            planner.day = now // DAY
            planner.plan = self._medium.beliefs[host.index] = self._plans.rolling_plan(sky, now)
        elif is_outdated:
            since = max([since, *(held.listed.at for held in due)])
            planner.plan = self._medium.beliefs[host.index] = self._plans.plan_of(sky, since)
        assert planner.plan is not None
        return planner.plan

    def _wake_at(self, host: Host, at: Instant) -> None:
        planner = self._planners[host.index]
        planner.wake_at = at
        self._simulator.schedule(at, self._follow, (host, planner, at))

    def _follow(self, host: Host, planner: _Planner, at: Instant) -> None:
        """Give a node its plan if that has changed, and wait for its next version or day."""
        if host.node is None or self._planners[host.index] is not planner or planner.wake_at != at:
            return
        before = planner.plan
        plan = self.plan_of(host)
        now = host.local_time(at)
        pending = [held.listed.at for held in planner.held if held.listed.at > now]
        if self._plans.rolls:
            pending.append(now - now % DAY + DAY)
        if pending:
            due_at = host.clock.true_time_of(min(pending)) if host.clock else min(pending)
            self._wake_at(host, max(due_at, at + 1))
        if plan is not before:
            self._simulator.deliver(host, PlanLoaded(plan))
        if self._plans.rolls and host.node is not None:
            self._check_orbit(host, planner, plan)

    def _check_orbit(self, host: Host, planner: _Planner, plan: ContactPlan) -> None:
        """Tell a node when its own elements grow old or are replaced, as its daemon would."""
        now = host.local_time(self._simulator.now)
        files, _ = self.files.get(host.name, (self._first, 0))
        versions = self.versions_of(host)
        pending = sorted({each.at for each in versions if each.at > now})
        later = [(at, sky_with_versions(files, versions, at)) for at in pending]
        problems = orbit_problems(sky_of(plan) or files, host.config.site, now, later)
        if problems != planner.problems:
            planner.problems = problems
            self._simulator.deliver(host, ProblemsFound("daemon", problems))
