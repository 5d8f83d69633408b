"""Tests of the detection of shells and orbital planes in a catalogue."""

import pytest
from skies import NOON, SHELLS, irregular_elements, sky_of

from meshd.orbits.contacts.shell_detection import structure_of
from meshd.orbits.sky import parse_catalog, sky_from_catalog, sky_from_preset
from meshd.orbits.sky.mean import mean_elements
from meshd.orbits.sky.presets import shells_of
from tests import outside_data


def test_shells_of_a_generated_catalogue_are_recognised() -> None:
    elements = irregular_elements()
    structure = structure_of(mean_elements(sky_of(elements).satellites, NOON))
    expected = sorted((inclination, height, planes) for height, inclination, planes, _ in SHELLS)
    assert len(structure.shells) == len(expected)
    for shell, (inclination, height, planes) in zip(structure.shells, expected, strict=True):
        assert shell.inclination_deg == pytest.approx(inclination, abs=0.01)
        assert shell.altitude_km == pytest.approx(height, abs=10.0)  # Kozai vs Brouwer mean motion
        assert shell.planes == planes
    assert structure.unassigned == 8
    assert sum(shell.satellites for shell in structure.shells) == len(elements) - 8


@pytest.mark.parametrize("name", ["iridium", "kuiper"])
def test_walker_shells_of_a_preset_are_recognised(name: str) -> None:
    shells = shells_of(name)
    structure = structure_of(mean_elements(sky_from_preset(name).satellites, NOON))
    named = sorted((shell.inclination_deg, shell.altitude_km, shell.planes) for shell in shells)
    assert structure.unassigned == 0
    assert len(structure.shells) == len(named)
    for shell in structure.shells:
        assert any(
            shell.inclination_deg == pytest.approx(inclination, abs=0.03)
            and shell.altitude_km == pytest.approx(altitude_km, abs=0.5)
            for inclination, altitude_km, _ in named
        )
    assert structure.planes == sum(planes for _, _, planes in named)


@pytest.mark.long
@outside_data.needs(outside_data.STARLINK, "catalog/oneweb-2025-09-23.tle")
@pytest.mark.parametrize(
    ("name", "shells", "in_shells", "in_planes", "planes"),
    [("starlink", 17, 7_945, 7_881, 416), ("oneweb", 1, 642, 642, 12)],
)
def test_structure_of_real_catalogues(
    name: str, shells: int, in_shells: int, in_planes: int, planes: int
) -> None:
    """The shell and plane counts equal those that independent prototypes found."""
    text = outside_data.path(f"catalog/{name}-2025-09-23.tle").read_text()
    sky = sky_from_catalog(parse_catalog(text))
    structure = structure_of(mean_elements(sky.satellites, NOON))
    assert len(structure.shells) == shells
    assert int((structure.shell >= 0).sum()) == in_shells
    assert int((structure.plane >= 0).sum()) == in_planes
    assert structure.planes == planes
