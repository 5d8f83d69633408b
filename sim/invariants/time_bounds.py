"""`TimeBounds`, which keeps a run from losing packets only because its contact plan ends."""

from collections.abc import Callable
from dataclasses import dataclass, field

from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.outcome import PacketOutcome
from sim.scenario.errors import ScenarioError

ROUNDING_NS = MILLISECOND
"""Time by which a script may aim at the past, because sums of rounded durations are not exact."""


@dataclass(slots=True)
class TimeBounds:
    """Checks the times to which a script advances its run.

    A script may run past the scenario's duration. But contacts are predicted from orbits only for a
    margin beyond that, after which every link would close and every packet would be lost. Cables,
    listed contacts and a lattice without a plan have no such end.
    """

    start: Instant
    end: Instant
    """The end of the scenario's duration."""
    plan: ContactPlan | None
    warn: Callable[[str], None]
    _doubtful: list[PacketOutcome] = field(default_factory=list)
    """The packets of the scenario's duration that could wait for a contact after the plan."""
    _at_risk: list[tuple[PacketOutcome, Instant]] = field(default_factory=list)
    """The late packets that could wait for a contact after the plan, each with its expiry."""

    @property
    def plan_end(self) -> Instant | None:
        """The time from which the plan lacks the contacts of its orbits, or None if it has none."""
        if self.plan is None or self.plan.trajectory is None:
            return None
        return max(self.plan.end, self.end + 1)  # A study's plan may end with the duration.

    def check_forward(self, now: Instant, at: Instant) -> None:
        """Warn if the time `at` has passed, so that advancing to it does nothing."""
        if at < now - ROUNDING_NS:
            self.warn(
                f"time cannot go back from {self._text(now)} to {self._text(at)} after the start, "
                "so this call did nothing"
            )

    def check_planned(self, at: Instant) -> None:
        """Raise `ScenarioError` if the time `at` lies beyond the contact plan."""
        if self.plan_end is not None and at >= self.plan_end:
            raise self._too_short(f"the script runs until {self._text(at)}", at)

    def watch(self, sent: PacketOutcome, lifetime_ns: Duration) -> None:
        """Remember a packet if its lifetime outlasts the plan."""
        expires_at = sent.sent_at + lifetime_ns
        if self.plan_end is None or expires_at <= self.plan_end:
            return
        if sent.sent_at > self.end:
            self._at_risk.append((sent, expires_at))
        else:
            self._doubtful.append(sent)

    def doubtful_losses(self) -> list[str]:
        """Return a warning if packets within the duration might have a route in a longer plan."""
        count = sum(sent.lost == "no-route" and sent.arrived_at is None for sent in self._doubtful)
        if not count or self.plan_end is None:
            return []
        return [
            f"{count:,} of the lost packets found no route in the contact plan, which ends at "
            f"{self._text(self.plan_end)}, but could have waited longer: raise `duration` to let "
            "them find later contacts"
        ]

    def check_losses(self) -> None:
        """Raise `ScenarioError` if a watched packet found no route, as a longer plan might have."""
        self._at_risk = [each for each in self._at_risk if each[0].arrived_at is None]
        for sent, expires_at in self._at_risk:
            if sent.lost == "no-route":
                lives = f"from {self._text(sent.sent_at)} to {self._text(expires_at)}"
                raise self._too_short(f"a packet that lives {lives} found no route", expires_at)

    def _too_short(self, what: str, needed: Instant) -> ScenarioError:
        assert self.plan_end is not None
        return ScenarioError(
            f"{what}, but the scenario's duration is {self._text(self.end)} and its contact plan "
            f"ends at {self._text(self.plan_end)}: set `duration` to the whole time that the "
            f"script needs, which is at least {self._text(needed)}"
        )

    def _text(self, at: Instant) -> str:
        return f"{(at - self.start) / SECOND:.12g} s"
