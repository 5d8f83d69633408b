"""The steady clock over steps, reboots and corrections, compared with the true time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.cluster import clocks
from meshd.cluster.steady_clock import (
    DOWNTIME_MAX_NS,
    PROBATION_NS,
    SAVE_NS,
    WITNESSED_MAX,
    SteadyClock,
)
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

DAY = 24 * HOUR
YEARS = 7_305 * DAY
T0 = 56 * 365 * DAY


class Computer:
    """A machine whose date is off by `error_ns`, and which commits something at every step."""

    def __init__(self, error_ns: Duration = 0) -> None:
        self.true = T0
        self.error_ns = error_ns
        self.clock = SteadyClock()
        self.clock.restore((), self.now)
        self.run(0)

    @property
    def now(self) -> Instant:
        return self.true + self.error_ns

    @property
    def steady(self) -> Instant:
        return self.clock.read(self.now)

    def run(self, duration_ns: Duration) -> None:
        self.true += duration_ns
        if self.now >= min(self.clock.stale_at, self.clock.save_at):
            self.row = self.clock.save(self.now)

    def reboot(self, error_ns: Duration, down_ns: Duration = MINUTE, **options: bool) -> None:
        self.true += down_ns
        self.error_ns = error_ns
        self.clock = SteadyClock()
        self.clock.restore([(self.row.key, self.row.value)], self.now, **options)
        self.run(0)

    def set(self, error_ns: Duration) -> None:
        """Set the date while the daemon runs, which restarts its node for a step backwards."""
        step_ns = error_ns - self.error_ns
        if step_ns < 0:
            return self.reboot(error_ns, SECOND)
        self.error_ns = error_ns
        self.clock.on_step(step_ns, self.now)
        self.run(0)

    def meet(self, error_ns: Duration = 0) -> None:
        self.clock.on_neighbour(self.error_ns - error_ns, self.now)
        self.run(SECOND)


def test_without_a_jump_it_is_mission_time_over_downtime_sleep_and_small_steps() -> None:
    computer = Computer()
    computer.reboot(0, DOWNTIME_MAX_NS)
    computer.run(90 * DAY)
    assert computer.clock.latest(T0) == T0
    computer.set(MINUTE)
    assert computer.steady == computer.now == computer.clock.earliest(computer.now)
    assert computer.clock.mission_time(T0) == T0


def test_small_steps_make_no_earlier_stamp_seem_older_than_it_is() -> None:
    computer = Computer(-50 * SECOND)
    stamp = computer.steady
    computer.set(-20 * SECOND)
    computer.set(0)
    computer.reboot(0)
    assert computer.clock.latest(stamp) == T0
    assert computer.clock.latest(computer.steady) == computer.true
    for minutes in range(1, 10):
        computer.set(minutes * MINUTE)
    assert computer.clock.latest(stamp) == stamp + 2 * clocks.CORRECTION_MAX_NS


def test_it_waits_for_a_date_that_is_a_few_seconds_behind() -> None:
    computer = Computer()
    computer.reboot(-30 * SECOND, 0)
    assert computer.steady == T0 + SAVE_NS
    computer.run(MINUTE)
    assert computer.steady == computer.now


@pytest.mark.parametrize("error_ns", [-YEARS, -40 * DAY, 40 * DAY, YEARS])
@pytest.mark.parametrize("wrong_ns", [SECOND, 3 * DAY, 400 * DAY])
@pytest.mark.parametrize("correction", ["set", "reboot"])
def test_a_wrong_date_and_its_correction_age_nothing(
    error_ns: Duration, wrong_ns: Duration, correction: str
) -> None:
    computer = Computer()
    computer.meet()
    computer.reboot(error_ns)
    computer.meet(error_ns)  # A neighbour has the same wrong date.
    computer.run(wrong_ns)
    computer.reboot(error_ns)
    stamp = computer.steady
    stamped_at = computer.true
    getattr(computer, correction)(0)
    computer.meet()
    assert wrong_ns <= computer.steady - T0 <= computer.true - T0
    assert stamped_at <= computer.clock.latest(stamp) <= stamped_at + 3 * MINUTE


@pytest.mark.parametrize("error_ns", [-YEARS, YEARS])
def test_a_stamp_of_a_first_boot_with_a_wrong_date_is_dated_later(error_ns: Duration) -> None:
    computer = Computer(error_ns)
    stamp = computer.steady
    computer.run(HOUR)
    computer.set(0)
    assert computer.clock.latest(stamp) >= T0
    computer.meet()
    assert computer.clock.latest(stamp) == T0


def test_a_node_that_was_never_right_takes_the_later_date_of_a_neighbour_as_possible() -> None:
    computer = Computer(-YEARS)
    computer.meet()
    assert computer.clock.latest(computer.steady) == computer.true


def test_a_small_error_that_passed_for_downtime_does_not_backdate_earlier_stamps() -> None:
    computer = Computer()
    computer.reboot(20 * HOUR)
    computer.set(0)
    computer.meet()
    assert computer.clock.latest(T0) >= T0
    assert computer.clock.latest(computer.steady) == computer.true


def test_long_downtime_does_not_age_what_was_stamped_after_it() -> None:
    computer = Computer()
    computer.reboot(0, 40 * DAY)
    stamp = computer.steady
    computer.meet()
    computer.run(PROBATION_NS)
    assert computer.steady - stamp == PROBATION_NS + SECOND


def test_a_new_date_is_believed_after_a_week_in_which_no_neighbour_disagrees() -> None:
    computer = Computer()
    computer.set(YEARS)
    computer.run(PROBATION_NS - HOUR)
    computer.meet()
    computer.run(PROBATION_NS - HOUR)
    assert computer.clock.earliest(computer.now) == computer.true
    assert computer.clock.surely_at(computer.true) == computer.now
    assert computer.clock.unconfirmed_ns == YEARS
    computer.run(HOUR)
    assert computer.clock.earliest(computer.now) == computer.now
    assert computer.clock.unconfirmed_ns == 0


@pytest.mark.parametrize("error_ns", [-YEARS, YEARS])
def test_a_chosen_epoch_is_believed_at_once_and_ages_nothing(error_ns: Duration) -> None:
    computer = Computer()
    computer.reboot(error_ns, is_chosen=True)
    assert computer.steady == T0 + SAVE_NS
    assert computer.clock.latest(computer.steady) == computer.now
    assert computer.clock.earliest(computer.now) == computer.now


def test_only_the_latest_agreements_keep_a_date_from_being_corrected() -> None:
    computer = Computer()
    for days in range(WITNESSED_MAX + 1):
        assert computer.clock.redated(T0, 0) == T0
        computer.set(days * DAY)
        computer.meet(days * DAY)
    assert computer.clock.redated(T0, 0) == T0 + WITNESSED_MAX * DAY


@pytest.mark.parametrize(("error_ns", "moved_ns"), [(0, 3 * DAY), (9 * DAY, 0)])
def test_a_witnessed_date_is_corrected_only_if_its_jump_is_undone(error_ns, moved_ns) -> None:
    computer = Computer()
    computer.meet()
    computer.reboot(-3 * DAY)
    computer.meet(-3 * DAY)
    ahead_ns = computer.clock.ahead_ns
    computer.set(error_ns)
    assert computer.clock.redated(T0, ahead_ns) == T0 + moved_ns
    computer.meet(error_ns)
    computer.run(PROBATION_NS)
    assert computer.clock.redated(T0, ahead_ns) == T0 + moved_ns


def test_the_least_recent_clock_error_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "ERRORS_MAX", 2)
    offsets = clocks.ClockOffsets()
    for node in "abac":
        offsets.on_measured(NodeId(node), HOUR, T0)
    offsets.on_measured(NodeId("c"), MINUTE, T0)
    assert offsets.errors == {"a": (HOUR, T0)}


ERRORS = st.sampled_from([0, -YEARS, -40 * DAY, 40 * DAY, YEARS])
STEPS = st.one_of(
    st.tuples(st.just("run"), st.sampled_from([SECOND // 3, HOUR, 10 * DAY])),
    st.tuples(st.just("reboot"), ERRORS, st.sampled_from([MINUTE, DAY, 5 * DAY])),
    st.tuples(st.sampled_from(["set", "meet"]), ERRORS),
)


@pytest.mark.long
@given(ERRORS, st.lists(STEPS, max_size=12))
def test_no_history_makes_a_stamp_look_older_than_it_is(first_ns: Duration, steps: list) -> None:
    computer = Computer(first_ns)
    stamps = [(computer.steady, computer.true)]
    for name, *arguments in steps:
        getattr(computer, name)(*arguments)
        for stamp, true in stamps:
            assert 0 <= computer.steady - stamp <= computer.true - true + SAVE_NS
            if not computer.error_ns:
                assert computer.clock.latest(stamp) >= true - SAVE_NS
        stamps.append((computer.steady, computer.true))
