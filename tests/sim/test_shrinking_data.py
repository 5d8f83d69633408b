"""Tests that modelled data shrinks only as a scenario says, and that this misleads no decision."""

import pytest

from meshd.network.blobs.packs.work import PACKING_BPS
from meshd.scheduler.jobs.lateness import LateCause
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.engine.repeated_bytes import RepeatedBytes
from sim.outcomes.deadlines import Verdicts
from tests.sim.metrics.small_runs import run

pytestmark = pytest.mark.long

TENTH = "input_compression_ratio = 10"


def pair(rate_bps, mode="flows", link="contacts", seconds=200):
    return f"""duration = "{seconds}s"
mode = "{mode}"
members = ["g", "s"]
hardware = [{{ nodes = "g", slots = 0 }}]
{link} = [{{ between = ["g", "s"], rate_bps = {rate_bps} }}]
"""


def job(*keys, at_s=5, shards=1, run_s=1):
    head = f'[[jobs]]\nat = "{at_s}s"\nfrom = "g"\nto = "g"\nguardians = 1\nmodel_bytes = 10\n'
    return head + "\n".join([f"shards = {shards}", f"estimate_s = {run_s}", *keys, ""])


def times_s(text, driver="heap"):
    _, outcome = run(text, driver)
    assert {each.status for each in outcome.jobs} == {"completed"}
    return [(each.ended_at - each.submitted_at) / SECOND for each in outcome.jobs]


def verdicts(text):
    return Verdicts.of(run(text)[1]).counts


@pytest.mark.parametrize(
    ("mode", "driver"), [("full", "heap"), ("flows", "heap"), ("full", "full")]
)
def test_modelled_data_does_not_shrink_by_default(mode, driver):
    work = job("input_bytes = 1_000_000", "output_bytes = 1_000_000")
    assert times_s(pair(2e6, mode, seconds=25) + work, driver)[0] > 9


@pytest.mark.parametrize("link", ["contacts", "cables"])
@pytest.mark.parametrize("mode", ["full", "flows"])
@pytest.mark.parametrize("side", ["input", "output"])
def test_data_shrinks_by_its_ratio_on_a_slow_route(side, mode, link):
    work = job(f"{side}_bytes = 20_000_000", f"{side}_compression_ratio = 10")
    assert 9 < times_s(pair(2e6, mode, link) + work)[0] < 14  # It takes 81 s as it is.


@pytest.mark.parametrize(("rate_bps", "ratio"), [(101e6, 10), (2e6, 1.1), (100e6, 1.2)])
def test_a_ratio_has_no_effect_where_a_node_would_make_no_pack(rate_bps, ratio):
    plain = pair(rate_bps) + job("input_bytes = 20_000_000")
    with_ratio = times_s(f"{plain}input_compression_ratio = {ratio}")
    assert with_ratio == pytest.approx(times_s(plain), rel=0.01)


def test_a_gigabyte_flows_as_a_pack_for_longer_than_an_unused_pack_is_kept(monkeypatch):
    expand = RepeatedBytes.__getitem__

    def expand_little(data, part):
        assert len(range(*part.indices(len(data)))) <= 1 << 20
        return expand(data, part)

    monkeypatch.setattr(RepeatedBytes, "__getitem__", expand_little)
    work = job("input_bytes = 1_000_000_000", "deadline_s = 900", "input_compression_ratio = 1.25")
    assert 800 < times_s(pair(8e6, seconds=900) + work)[0] < 880


def test_packing_takes_cpu_time():
    work = job("input_bytes = 400_000_000", "input_compression_ratio = 1_000")
    assert 1 < times_s(pair(50e6) + work)[0] - 8 * 400e6 / PACKING_BPS < 2


@pytest.mark.parametrize("node", ["g", "s"])
def test_a_hanging_disk_holds_up_a_pack(node):
    fault = 'at = "5.2s", do = "fill-disk", how = "hangs", for = "9s"'
    hang = f'timeline = [{{ {fault}, nodes = "{node}" }}]\n'
    work = job("input_bytes = 30_000_000", "input_compression_ratio = 1_000")
    assert times_s(pair(50e6) + work)[0] < 3
    assert times_s(pair(50e6) + hang + work)[0] > 9


@pytest.mark.parametrize(
    ("keys", "driver", "advice"),
    [
        ("input_compression_ratio = 0.1", "heap", ">= 1"),
        ("output_compression_ratio = 2", "heap", "add `output_bytes`"),
        ('model_family = "m"', "heap", "change `model_bytes`"),
        (TENTH, "full", "use the heap driver"),
    ],
)
def test_a_key_that_would_have_no_effect_is_refused(keys, driver, advice):
    with pytest.raises(MeshError, match=advice):
        run(pair(2e6, "full") + job(keys), driver)


def stream(every_s, *keys, count=30, **terms):
    """Return jobs with inputs that take 8 s as they are on a link of 2 Mb/s."""
    flow = f"count = {count}", f"rate_hz = {1 / every_s}", "input_bytes = 2_000_000"
    return job(*flow, *keys, **terms)


def test_a_busy_link_turns_no_job_away_that_is_on_time_as_a_pack():
    burst = stream(0.5, "deadline_s = 14", TENTH, count=20, run_s=0.1)
    assert verdicts(pair(2e6) + burst) == {"on_time": 20}


def test_a_link_seems_no_faster_to_plain_inputs_after_packs():
    plain = stream(3, "deadline_s = 30", at_s=30)
    packed = stream(1, TENTH, count=25, run_s=0.1)
    assert (
        verdicts(pair(2e6) + packed + plain)["on_time"]
        >= 25 + verdicts(pair(2e6) + plain)["on_time"] - 1
    )


@pytest.mark.parametrize(
    ("every_s", "run_s", "cause"), [(1.5, 5, LateCause.SLOTS), (0.3, 0.1, LateCause.UPLINK)]
)
def test_a_late_job_whose_input_shrinks_gets_its_true_cause(every_s, run_s, cause):
    counts = verdicts(pair(2e6) + stream(every_s, "deadline_s = 12", TENTH, count=50, run_s=run_s))
    assert counts[cause] >= 0.9 * (counts.total() - counts["on_time"]) > 5


def passes(shards, *keys):
    """Return a job whose inputs each fill one of the hourly passes as they are."""
    windows = ", ".join(
        f'{{ between = ["g", "s"], rate_bps = 2e6, from = "{at}s", to = "{at + 60}s" }}'
        for at in (0, *range(3_600, 40_000, 3_600))
    )
    mesh = pair(2e6, seconds=12_000).rpartition("contacts")[0] + f"contacts = [{windows}]\n"
    work = "input_bytes = 14_000_000", "deadline_s = 11_000", TENTH
    return mesh + job(*work, *keys, at_s=100, shards=shards, run_s=20)


def test_offers_for_later_passes_move_up_when_the_inputs_ahead_shrink():
    assert times_s(passes(6))[0] < 7_300
