"""Tests of numbering, withdrawing and compacting the versions in an author's manifest."""

from random import Random

import pytest

from meshd.orbits.sky.booked_passes import BookedPass
from meshd.orbits.sky.changes import (
    BookingChange,
    BookingRule,
    KeptLasers,
    MergedChange,
    NewElements,
    Retirement,
    decode_changes,
)
from meshd.orbits.sky.element_schedule import UPDATES_MAX
from meshd.orbits.sky.publication import PAST_VERSIONS_MAX, publish_version, withdraw_version
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from protocols.errors import InputError, NotFound
from protocols.types import HOUR, MINUTE
from tests.orbits.sky.sample_versions import OSLO, T0, orbit, sky_of

DAY = 24 * HOUR


class Ledger:
    """The manifests of some authors, beside every version that they have ever published."""

    def __init__(self):
        self.listed = {}
        self.decoded = {}
        self.history = []

    def held(self, authors=None):
        return [
            SkyVersion(each.at, each.issued_at, author, each.number, self.decoded[each.cid])
            for author, listed in self.listed.items()
            if authors is None or author in authors
            for each in listed
        ]

    def publish(self, author, changes, at, now):
        made = publish_version(author, self.listed.get(author, ()), self.held(), changes, at, now)
        self.listed[author] = made.versions
        self.decoded |= {cid: decode_changes(data) for cid, data in made.blobs.items()}
        self.history.append(SkyVersion(at, now, author, made.number, tuple(changes)))
        return made


def random_change(rng, now):
    number = rng.randrange(1, 30)
    begin = now - now % DAY + rng.randrange(2) * DAY
    booking = BookedPass("Oslo", f"sat-{number % 2 + 1}", begin, begin + rng.choice((1, 40)) * HOUR)
    return rng.choice(
        [
            NewElements(orbit(number, rng.randrange(1_000))),
            Retirement(f"sat-{number}"),
            KeptLasers(f"sat-{number}", (f"sat-{rng.randrange(1, 30)}",)),
            BookingChange(booking, is_booked=rng.random() < 0.7),
        ]
    )


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_compaction_never_changes_the_sky_from_now_on(seed):
    rng = Random(seed)
    base = sky_of(range(1, 20), stations=[OSLO])
    ledger = Ledger()
    ledger.publish("a", [BookingRule("Oslo")], T0 + HOUR, T0)
    for now in range(T0 + HOUR, T0 + 400 * HOUR, 5 * HOUR):
        changes = {each.key: each for each in (random_change(rng, now) for _ in range(4))}
        at = now + rng.choice((1, 2, 30)) * HOUR
        ledger.publish(rng.choice("aab"), list(changes.values()), at, now)
        for authors, then in ("ab", now), ("ab", now + 2 * DAY), ("a", now):
            history = [each for each in ledger.history if each.author in authors]
            expected = sky_with_versions(base, history, then)
            assert sky_with_versions(base, ledger.held(authors), then).digest == expected.digest
    assert any(isinstance(c, MergedChange) for each in ledger.held() for c in each.changes)


def test_relaunch_outlives_the_earlier_version_that_a_retirement_would_stop():
    ledger = Ledger()
    ledger.publish("a", [NewElements(orbit(1, 9))], T0 + 9 * HOUR, T0)
    ledger.publish("b", [Retirement("sat-1")], T0 + 2 * HOUR, T0 + HOUR)
    ledger.publish("a", [NewElements(orbit(1, 3))], T0 + 4 * HOUR, T0 + 3 * HOUR)
    ledger.publish("a", [Retirement("sat-3")], T0 + 11 * HOUR, T0 + 10 * HOUR)
    sky = sky_with_versions(sky_of([1, 2]), ledger.held(), T0 + 10 * HOUR)
    assert sky.digest == sky_of([1, 2]).with_elements(0, orbit(1, 9)).digest


@pytest.mark.long
@pytest.mark.extended
def test_year_of_daily_catalogues_keeps_two_of_them_and_the_retirements():
    ledger = Ledger()
    for day in range(365):
        now = T0 + day * DAY
        booking = BookedPass("Oslo", f"sat-{day + 2}", now + 2 * HOUR, now + 3 * HOUR)
        changes = [NewElements(orbit(number, 24 * day)) for number in range(day + 2, day + 7)]
        changes += [Retirement(f"sat-{day + 1}"), BookingChange(booking)]
        made = ledger.publish("a", changes, now + HOUR, now)
        assert made.number == day + 1
        assert len(made.versions) <= PAST_VERSIONS_MAX + 1
    kinds = [type(change) for each in ledger.held() for change, _ in each.origins()]
    assert [kinds.count(each) for each in (NewElements, Retirement, BookingChange)] == [10, 365, 3]
    sky = sky_with_versions(sky_of(range(1, 6)), ledger.held(), T0 + 365 * DAY)
    assert sky.digest == sky_of(range(366, 371), 24 * 364).digest


def test_version_that_mostly_matters_or_is_not_held_keeps_its_blob():
    ledger = Ledger()
    first = ledger.publish("a", [NewElements(orbit(n)) for n in (1, 2, 3)], T0 + HOUR, T0)
    ledger.publish("a", [NewElements(orbit(1, 1))], T0 + 2 * HOUR, T0 + HOUR)
    third = ledger.publish("a", [Retirement("sat-1")], T0 + 4 * HOUR, T0 + 3 * HOUR)
    assert (third.versions[0], len(third.blobs)) == (first.versions[0], 1)
    blind = publish_version("a", third.versions, [], [Retirement("sat-2")], T0 + DAY, T0 + 5 * HOUR)
    assert (blind.versions[:3], blind.number) == (third.versions, 4)


def test_pending_versions_are_limited_and_can_be_withdrawn_in_time():
    ledger = Ledger()
    for hour in range(1, UPDATES_MAX + 1):
        listed = ledger.publish("a", [Retirement("sat-1")], T0 + hour * HOUR, T0).versions
    with pytest.raises(InputError, match="64 versions are pending"):
        ledger.publish("a", [Retirement("sat-1")], T0 + HOUR, T0)
    assert withdraw_version(listed, 1, T0 + 59 * MINUTE).versions == listed[1:]
    with pytest.raises(InputError, match="too late to withdraw version 1"):
        withdraw_version(listed, 1, T0 + 59 * MINUTE + 1)
    with pytest.raises(NotFound, match="no version 65"):
        withdraw_version(listed, 65, T0)


def test_version_that_is_superseded_only_by_a_date_in_doubt_stays():
    ledger = Ledger()
    ledger.publish("a", [NewElements(orbit(1, 1))], T0 + HOUR, T0)
    listed = ledger.publish("a", [NewElements(orbit(1, 2))], T0 + DAY, T0).versions
    now = T0 + 400 * DAY
    request = ("a", listed, ledger.held(), [Retirement("sat-2")], now + HOUR, now)
    assert publish_version(*request).versions[:-1] == listed[1:]
    assert publish_version(*request, earliest=T0 + 2 * HOUR).versions[:-1] == listed
