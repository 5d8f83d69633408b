"""`make swarm` takes new seeds, divides its time, resumes, and counts every failure."""

import json
import multiprocessing

import pytest

from protocols.errors import MeshError
from sim.fuzz import campaign
from sim.fuzz.seed_run import SeedResult
from tests.swarm import __main__ as command
from tests.swarm.failure_rates import lines_of, report_of
from tests.swarm.fresh_seeds import KINDS, FreshCampaign, open_journal


def test_another_commit_or_day_has_other_seeds_of_every_kind():
    labels = ("abc 2027-01-01", "abd 2027-01-01", "abc 2027-01-02", "abc 2027-01-01")
    for kind in KINDS:
        firsts = [FreshCampaign(label).first_seed(kind) for label in labels]
        assert len(set(firsts)) == 3
        assert all(first in kind.seeds for first in firsts)


def test_cluster_seeds_get_two_thirds_of_the_time_whatever_they_cost():
    fresh = FreshCampaign("abc")
    for seed in fresh.seeds(3_600):
        fresh.add(SeedResult(seed, cpu_s=10 if seed // 1_000_000 == 1 else 1))
    assert sum(seed // 1_000_000 == 1 for seed in fresh.totals.results) == pytest.approx(240, abs=2)
    assert 3_600 <= fresh.cpu_s.total() < 3_610


def test_the_report_has_the_interval_of_clopper_and_pearson():
    fresh = FreshCampaign("abc")
    for seed in range(10_000, 10_100):
        fresh.add(SeedResult(seed, waivers={"full-disk": 2} if seed % 4 == 0 else {}))
    assert report_of(fresh)["all"]["interval"] == pytest.approx([0, 1 - 0.025 ** (1 / 100)])
    fresh.add(SeedResult(10_007, trace_hash="another"))
    text = " ".join(" ".join(lines_of(report_of(fresh))).split())
    assert "all 100 0.0 1 1.00% 0.03% to 5.45% 75%" in text
    assert "Failures by invariant: 1 one seed gives one trace" in text


def test_a_campaign_resumes_on_a_later_day_with_its_failures(monkeypatch, tmp_path, capfd):
    ran = []

    def run(seeds, processes):
        for seed in seeds:
            ran.append(seed)
            if len(ran) == 4:
                raise KeyboardInterrupt
            yield SeedResult(seed, violated="first" if len(ran) == 1 else "", cpu_s=6)

    monkeypatch.setattr(command, "run_in_workers", run)
    monkeypatch.setattr(command, "JOURNALS", tmp_path)
    monkeypatch.setattr(command, "fingerprint", lambda root: "code")
    assert command.main(["--minutes", "1", "--date", "2020-01-01"]) == 130
    with open_journal(*tmp_path.glob("*/*.jsonl")) as journal:
        journal.write(b'{"seed": 1')
        assert command.main(["--minutes", "1"]) == 2
    assert command.main(["--minutes", "1", "--json"]) == 1
    report = json.loads(capfd.readouterr().out)
    assert report["campaign"].endswith("2020-01-01")
    assert report["invariants"] == {"first": 1}
    assert (report["all"]["seeds"], len(set(ran)), len(ran)) == (10, 10, 11)
    monkeypatch.setattr(command, "fingerprint", lambda root: "changed code")
    assert command.main(["--minutes", "1", "--date", "2020-01-01"]) == 0
    assert len(ran) == 21


def test_a_seed_that_cannot_be_run_is_a_failure(monkeypatch):
    def refuse(seed):
        raise MeshError("bad-scenario", "no such node")

    monkeypatch.setattr(campaign, "run_seed", refuse)
    totals = campaign.run_campaign([7, 8], 1, lambda totals: None)
    assert [result.seed for result in totals.failed] == [7, 8]


@pytest.mark.long
@pytest.mark.extended
def test_workers_end_with_their_campaign():
    results = campaign.run_in_workers(range(3_000_000, 3_000_100), 2)
    assert next(results).events > 0
    results.close()
    assert multiprocessing.active_children() == []
