"""Tests that new elements take effect at an agreed time, in whatever order nodes receive them."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.orbits.sky import Elements, Sky, sky_from_preset
from meshd.orbits.sky.element_schedule import (
    AHEAD_MAX_NS,
    TICK_NS,
    UPDATES_MAX,
    ElementSchedule,
    ElementUpdate,
    Provenance,
    merge_horizon,
)
from meshd.orbits.sky.elements import make_catalog
from meshd.orbits.sky.sky import sky_from_catalog
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Instant

T0 = 1_767_225_600 * SECOND
"""The reference time of these tests, 2026-01-01T00:00:00Z."""


def elements(number: int, epoch: Instant = T0 - HOUR, anomaly: float = 10.0) -> Elements:
    return Elements(f"sat-{number}", number, epoch, 53.0, 20.0 * number, 1e-4, 90.0, anomaly, 15.2)


SKY = sky_from_catalog(make_catalog(enumerate(map(elements, range(1, 6)))))
"""A constellation of five satellites, with catalogue numbers 1 to 5."""


def tick(n: int) -> Instant:
    return T0 + n * TICK_NS


def accepted(*updates: ElementUpdate, now: Instant = T0) -> ElementSchedule:
    schedule = ElementSchedule(SKY)
    for update in updates:
        schedule, _ = schedule.accept(update, now)
    return schedule


def test_new_elements_take_effect_at_their_tick() -> None:
    newer = elements(2, T0, anomaly=11.0)
    schedule = accepted(ElementUpdate(tick(1), (newer,)))
    assert schedule.sky_at(tick(1) - 1) is SKY
    assert schedule.sky_at(tick(1)).elements == (SKY.elements[0], newer, *SKY.elements[2:])
    assert schedule.sky_at(tick(1)).digest == SKY.with_elements(1, newer).digest != SKY.digest
    assert ([u.at for u in schedule.pending(T0)], schedule.pending(tick(1))) == ([tick(1)], ())


def test_older_elements_and_unknown_satellites_are_refused() -> None:
    stale = elements(1, T0 - 2 * HOUR)
    unknown = elements(77, T0)
    update = ElementUpdate(tick(1), (stale, unknown, elements(3, T0)))
    schedule, refused = ElementSchedule(SKY).accept(update, T0)
    assert [(r.name, r.code) for r in refused] == [
        ("sat-1", "superseded"),
        ("sat-77", "unknown-satellite"),
    ]
    assert [e.name for e in schedule.updates[0].elements] == ["sat-3"]
    with pytest.raises(InputError, match="none of these"):
        ElementSchedule(SKY).accept(ElementUpdate(tick(1), (stale,)), T0)


sets = st.builds(
    lambda number, age, anomaly: elements(number, T0 + age * MINUTE, anomaly),
    st.integers(1, 5),
    st.integers(0, 3),
    st.sampled_from((1.0, 2.0)),
)
updates_of = st.lists(
    st.builds(lambda n, e: ElementUpdate(tick(n), (e,)), st.integers(1, 3), sets), max_size=6
)


def skies(updates: list[ElementUpdate], now: Instant = T0) -> list[str]:
    schedule = ElementSchedule(SKY)
    for update in updates:
        try:
            schedule, _ = schedule.accept(update, now)
        except InputError as refused:
            assert refused.code == "nothing-new"
    return [schedule.sky_at(tick(n)).digest for n in range(5)]


@pytest.mark.long
@settings(max_examples=60)
@given(updates_of, st.randoms(use_true_random=False))
def test_the_order_of_updates_does_not_matter(updates: list[ElementUpdate], random: object) -> None:
    shuffled = list(updates)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    assert skies(updates) == skies(shuffled)


def test_a_wrong_epoch_is_refused_or_corrected_by_a_later_update() -> None:
    year = 365 * 24 * HOUR
    far_ahead = elements(1, T0 + 9 * year)
    plausible = elements(1, T0 + 20 * HOUR, anomaly=99.0)
    with pytest.raises(InputError, match="more than a day after") as refused:
        ElementSchedule(SKY).accept(ElementUpdate(tick(1), (far_ahead,)), T0)
    assert refused.value.code == "epoch-ahead"
    wrong = accepted(ElementUpdate(tick(1), (plausible,)))
    corrected, _ = wrong.accept(
        ElementUpdate(tick(1), (elements(1, T0, anomaly=11.0),)), T0 + SECOND
    )
    assert corrected.sky_at(tick(1)).elements[0].mean_anomaly_deg == 11.0
    reverted, _ = wrong.accept(ElementUpdate(tick(2), (SKY.elements[0],)), T0 + SECOND)
    assert [reverted.sky_at(tick(n)).elements[0].mean_anomaly_deg for n in (1, 2)] == [99.0, 10.0]


published_updates = st.builds(
    lambda n, e, author, second: ElementUpdate(
        tick(n), (e,), (Provenance(author, T0 + second * SECOND),)
    ),
    st.integers(1, 3),
    sets,
    st.sampled_from("ab"),
    st.integers(0, 5),
)


@pytest.mark.long
@settings(max_examples=100)
@given(
    st.lists(published_updates, max_size=6), st.randoms(use_true_random=False), st.integers(0, 3)
)
def test_nodes_that_receive_authors_in_any_order_agree(
    updates: list[ElementUpdate], random: object, late: int
) -> None:
    """Some nodes receive an update before it takes effect, and others long afterwards."""

    def digests(updates: list[ElementUpdate], now: Instant) -> list[str]:
        schedule = ElementSchedule(SKY)
        for update in updates:
            with suppress(InputError):  # that author's later update has already arrived
                schedule, _ = schedule.accept_published(update, now)
        return [schedule.sky_at(tick(n)).digest for n in range(max(0, late), 5)]

    shuffled = list(updates)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    assert digests(updates, T0) == digests(shuffled, tick(late))


def test_updates_in_effect_are_merged() -> None:
    """A daemon that receives new elements every day stores only one set per satellite."""
    schedule = ElementSchedule(SKY)
    for day in range(20):
        now = T0 + day * 24 * HOUR
        fresh = tuple(elements(n, now - MINUTE, float(day + 1)) for n in range(1, 4))
        schedule, _ = schedule.accept(ElementUpdate(now + TICK_NS, fresh), now)
    assert len(schedule.updates) == 2
    late = now + HOUR
    assert [e.mean_anomaly_deg for e in schedule.sky_at(late).elements] == [20.0] * 3 + [10.0] * 2


@pytest.mark.parametrize(
    ("at", "message"),
    [
        (tick(1) + SECOND, "multiple of ten minutes"),
        (tick(0), "too soon"),
        (tick(-3), "too soon"),
        (T0 + AHEAD_MAX_NS + TICK_NS, "days ahead"),
    ],
)
def test_invalid_ticks_are_refused(at: Instant, message: str) -> None:
    with pytest.raises(InputError, match=message) as refused:
        ElementSchedule(SKY).accept(ElementUpdate(at, (elements(1, T0),)), T0)
    assert refused.value.code == "bad-time"


def test_pending_updates_are_bounded() -> None:
    updates = [
        ElementUpdate(tick(n), (elements(1, T0 + n * SECOND),)) for n in range(1, UPDATES_MAX + 2)
    ]
    full = accepted(*updates[:-1])
    with pytest.raises(InputError) as refused:
        full.accept(updates[-1], T0)
    assert refused.value.code == "updates-full"
    assert len(full.accept(updates[-1], tick(1))[0].updates) == UPDATES_MAX + 1


def test_updates_are_not_refused_while_a_right_date_is_in_doubt() -> None:
    schedule = ElementSchedule(SKY)
    for n in range(1, UPDATES_MAX + 5):
        horizon = merge_horizon((each.at for each in schedule.updates), T0, tick(n))
        update = ElementUpdate(tick(n), (elements(1, T0 + n * SECOND),))
        schedule, _ = schedule.accept_published(update, horizon)
        assert len(schedule.pending(horizon)) == min(n, UPDATES_MAX)


def test_a_constellation_of_shells_has_no_elements_to_update() -> None:
    shells: Sky = sky_from_preset("iridium")
    with pytest.raises(InputError) as refused:
        ElementSchedule(shells).accept(ElementUpdate(tick(1), (elements(1, T0),)), T0)
    assert refused.value.code == "bad-elements"
