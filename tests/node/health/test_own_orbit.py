"""A satellite reports the age of its own elements, and not that of the others."""

import pytest

from meshd.node.health.orbit import orbit_problems
from meshd.orbits.sky import WALKER_EPOCH, Sky, sky_from_catalog, sky_from_preset
from meshd.orbits.sky.elements import Catalog, Elements
from meshd.orbits.sky.timescale import DAY


def sky(age_days: float) -> Sky:
    epochs = {"OWN": WALKER_EPOCH - round(age_days * DAY), "OTHER": WALKER_EPOCH - 20 * DAY}
    elements = tuple(
        Elements(name, number, epoch, 53.0, 0.0, 1e-4, 0.0, 0.0, 15.2)
        for number, (name, epoch) in enumerate(epochs.items(), 1)
    )
    return sky_from_catalog(Catalog(elements, (), str(age_days)))


@pytest.mark.parametrize(
    ("age_days", "codes"),
    [(6, []), (8, ["elements-old"]), (13.5, ["orbit-expiring"]), (15, ["orbit-expired"])],
)
def test_the_problem_follows_the_age_of_the_elements(age_days: float, codes: list[str]) -> None:
    assert [code for code, _ in orbit_problems(sky(age_days), "OWN", WALKER_EPOCH)] == codes


def test_pending_elements_end_the_problem() -> None:
    assert not orbit_problems(sky(13.5), "OWN", WALKER_EPOCH, [(WALKER_EPOCH + 1, sky(0))])


def test_a_walker_shell_never_ages() -> None:
    shell = sky_from_preset("iridium")
    assert not orbit_problems(shell, shell.names[0], WALKER_EPOCH + 400 * DAY)
