"""Tests that a file transfer uses only contacts that are long enough, and of parsing sizes."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.base.units import parse_bytes
from meshd.orbits.contacts import ContactPlan, plan_from_contacts
from meshd.queries.plan_predictor import transfer_json
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND

LIGHT = 5 * MILLISECOND
"""Light time of every link in the test plans."""


def chain(*contacts: tuple[int, int, int, int]) -> ContactPlan:
    """Return a plan of three satellites with 1 Gb/s contacts, given as (a, b, begin s, end s)."""
    rows = [(a, b, begin * SECOND, end * SECOND) for a, b, begin, end in contacts]
    plan = plan_from_contacts(("satellite",) * 3, rows, LIGHT, (0, 600 * SECOND))
    return replace(plan, rate_bps=np.full(plan.n_contacts, 1e9))


def test_ten_gigabytes_do_not_fit_a_contact_of_twelve_seconds() -> None:
    """Sending 10 GB at 1 Gb/s takes 80 s, so the file waits for the next, longer contact."""
    plan = chain((0, 1, 0, 12), (0, 1, 100, 200), (1, 2, 0, 500))
    transfer = transfer_json(plan, (0, 2), 0, 10 * 10**9)
    assert transfer["arrive"] == "1970-01-01T00:04:20.010Z"
    assert transfer["takes_s"] == pytest.approx(260.01)
    assert [(hop["wait_s"], hop["sending_s"], hop["light_ms"]) for hop in transfer["hops"]] == [
        (100.0, 80.0, 5.0),
        (0.0, 80.0, 5.0),
    ]
    assert transfer_json(plan, (0, 2), 0, 10**9)["takes_s"] == pytest.approx(16.01)


def test_a_file_too_large_for_any_contact_is_refused_with_the_limiting_site() -> None:
    plan = chain((0, 1, 0, 12), (1, 2, 0, 500))
    transfer = transfer_json(plan, (2, 0), 2 * SECOND, 10 * 10**9)
    assert transfer["arrive"] is None and transfer["hops"] == []
    assert (
        transfer["why"]
        == "no contact of n0 before 1970-01-01T00:10:00.000Z can carry more than 1.25 GB"
    )
    middle = chain((0, 1, 0, 500), (0, 1, 500, 600), (1, 2, 0, 12))
    wide = transfer_json(chain((0, 1, 0, 500), (2, 1, 510, 600)), (0, 2), 0, 12 * 10**9)
    assert (
        wide["why"]
        == "no contact of n2 before 1970-01-01T00:10:00.000Z can carry more than 11.25 GB"
    )
    assert transfer_json(middle, (0, 2), 0, 10**10)["arrive"] is None


@pytest.mark.parametrize(
    ("text", "size"),
    [("1500", 1_500), ("64MiB", 64 << 20), ("10 GB", 10**10), ("0.5kB", 500), (" 1TB ", 10**12)],
)
def test_sizes_are_parsed_from_text(text: str, size: int) -> None:
    assert parse_bytes(text) == size


@pytest.mark.parametrize("text", ["", "GB", "-1", "10 gb", "1e9", "0", "1.5.2", "9" * 30])
def test_invalid_sizes_are_refused(text: str) -> None:
    with pytest.raises(InputError, match="is not a valid size"):
        parse_bytes(text)


@pytest.mark.long
@given(st.integers(1, 10**18))
def test_whole_bytes_are_parsed_exactly(size: int) -> None:
    assert parse_bytes(str(size)) == size
