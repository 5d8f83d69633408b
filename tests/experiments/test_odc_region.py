"""The experiment `odc-region` meets its bounds on small lattices, and notices when it does not."""

import pytest

from sim.drivers.scripts.experiment_mesh import ExperimentMesh
from tests.experiments.expectations import unmet_with

pytestmark = pytest.mark.long

SMALL = {"constellation": "D:1200:55:168/12/1", "parameters.shards": "3"}
WIDE = {
    "constellation": "D:1200:55:3200/40/1",
    "parameters.shards": "60",
    "parameters.shard_s": "20.0",
}


def test_a_few_shards_run_over_the_continent_in_one_wave() -> None:
    assert unmet_with("odc-region", SMALL) == ()


@pytest.mark.extended
def test_a_run_outside_the_region_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ExperimentMesh, "satellites_over", lambda *_, **__: ())
    assert unmet_with("odc-region", SMALL) == ("satellites_outside: 3, not 0",)


@pytest.mark.extended
def test_more_shards_than_a_neighbourhood_has_in_the_region_run_in_one_wave() -> None:
    assert unmet_with("odc-region", WIDE) == ()
