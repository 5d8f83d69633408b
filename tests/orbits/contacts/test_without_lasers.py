"""The link policy `none`, for fleets whose satellites link only to the ground."""

from dataclasses import replace

import pytest

from meshd.host.adapters.sky_files import read_sky_documents
from meshd.orbits.contacts import build_plan, policy_with, rules_of
from meshd.orbits.contacts.explain import LinkGeometry, why_unlinked
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.sky import WALKER_EPOCH, Sky, find_city, sky_from_preset
from meshd.orbits.sky.sources import sky_from_documents
from protocols.errors import InputError
from protocols.types import HOUR
from sim.scenario.files import EXPERIMENTS

LONDON = [find_city("London")]


def _catalogue() -> Sky:
    documents = read_sky_documents([EXPERIMENTS / "oneweb-2025-09-23.tle"])
    return sky_from_documents(documents, LONDON, 3, lambda names: names[::20]).sky


@pytest.mark.parametrize("source", ["iridium", "catalogue"])
def test_the_plan_has_the_usual_passes_and_nothing_else(source: str) -> None:
    sky = _catalogue() if source == "catalogue" else sky_from_preset(source, LONDON)
    epochs = sky.satellites.epochs()
    start = WALKER_EPOCH if epochs is None else int(epochs.max()) // HOUR * HOUR
    usual = build_plan(sky, policy_with(sky, {}), start, start + HOUR)
    plan = build_plan(sky, policy_with(sky, rules_of(["isl=none"])), start, start + HOUR)
    passes = [row for row in usual.all_contacts() if row[1] == sky.n_satellites]
    assert passes and list(plan.all_contacts()) == passes


def test_two_satellites_are_said_to_have_no_lasers() -> None:
    sky = sky_from_preset("iridium")
    policy = policy_with(sky, {"isl": "none"})
    plan = build_plan(sky, policy, WALKER_EPOCH, WALKER_EPOCH + HOUR)
    geometry = LinkGeometry.of(sky, policy, WALKER_EPOCH)
    assert why_unlinked(plan, geometry, 0, 1, WALKER_EPOCH) == "the satellites have no lasers"
    assert replace(policy, rules=1).code == policy.code


@pytest.mark.parametrize(
    ("preset", "rule", "advice"),
    [
        ("iridium", "terminals=0", "use isl=none"),
        ("spacex-odc", "isl=none", "needs a contact plan"),
    ],
)
def test_a_refusal_gives_its_reason(preset: str, rule: str, advice: str) -> None:
    with pytest.raises(InputError, match=advice):
        policy_with(sky_from_preset(preset), rules_of([rule]))


@pytest.mark.long
@pytest.mark.parametrize("ground", ["all", "highest"])
def test_new_elements_leave_the_fibre_and_the_rates_as_a_rebuild_would(ground: str) -> None:
    sky = _catalogue().with_stations([*LONDON, find_city("Oslo")])
    rules = {"isl": "none", "ground": ground, "terrestrial_rate_bps": 1e9, "uplink_rate_bps": 1e6}
    policy = policy_with(sky, rules)
    start = sky.elements[0].epoch // HOUR * HOUR
    elements = replace(sky.elements[0], epoch=sky.elements[0].epoch + HOUR // 6)
    patched = update_plan(build_plan(sky, policy, start, start + HOUR), 0, elements)
    rebuilt = build_plan(sky.with_elements(0, elements), policy, start, start + HOUR)
    assert patched.fibre and list(patched.directed_contacts()) == list(rebuilt.directed_contacts())
