"""The report of a campaign: how often seeds failed, and how often a waiver excused a check."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from scipy.stats import binomtest

from sim.fuzz.seed_run import SeedResult
from tests.swarm.fresh_seeds import KINDS, FreshCampaign


def report_of(campaign: FreshCampaign) -> dict[str, Any]:
    """Return the figures of each kind and of all seeds, as `--json` prints them."""
    totals = campaign.totals
    results = list(totals.results.values())
    kinds = {}
    for kind in KINDS:
        if own := [result for result in results if result.seed in kind.seeds]:
            first = {"first_seed": campaign.first_seed(kind)}
            kinds[kind.name] = first | _figures(own, campaign.cpu_s[kind])
    return {
        "campaign": campaign.label,
        "kinds": kinds,
        "all": _figures(results, campaign.cpu_s.total()),
        "rerun": totals.rerun,
        "waivers": dict(totals.waivers.most_common()),
        "invariants": dict(Counter(result.violated for result in totals.failed).most_common()),
        "failed": [{"seed": result.seed, "about": result.details} for result in totals.failed],
    }


def _figures(results: list[SeedResult], cpu_s: float) -> dict[str, Any]:
    failures = sum(bool(result.violated) for result in results)
    interval = binomtest(failures, len(results)).proportion_ci(0.95, method="exact")
    return {
        "seeds": len(results),
        "cpu_seconds": round(cpu_s, 1),
        "failures": failures,
        "rate": failures / len(results),
        "interval": [float(interval.low), float(interval.high)],
        "without_waiver": sum(not result.waivers for result in results) / len(results),
    }


def lines_of(report: dict[str, Any]) -> Iterator[str]:
    """Yield the lines of the report for people."""
    row = "{:<17}{:>11}{:>7}{:>9}{:>8}{:>9}{:>20}{:>11}".format
    yield row(
        "kind", "first seed", "seeds", "CPU min", "failed", "rate", "95% interval", "no waiver"
    )
    for name, figures in {**report["kinds"], "all": report["all"]}.items():
        yield row(
            name,
            figures.get("first_seed", ""),
            figures["seeds"],
            f"{figures['cpu_seconds'] / 60:.1f}",
            figures["failures"],
            f"{figures['rate']:.2%}",
            "{:.2%} to {:.2%}".format(*figures["interval"]),
            f"{figures['without_waiver']:.0%}",
        )
    yield ""
    yield f"Seeds that ran twice, to check that they give one trace: {report['rerun']}"
    for title, key in (("Seeds by waiver", "waivers"), ("Failures by invariant", "invariants")):
        yield f"{title}:" if report[key] else f"{title}: none"
        yield from (f"{count:>6}  {name}" for name, count in report[key].items())
    for failure in report["failed"]:
        yield f"Seed {failure['seed']}: {failure['about'][:400]}"
        yield f"  meshsim shrink --seed {failure['seed']}"
