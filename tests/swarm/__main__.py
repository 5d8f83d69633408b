"""Runs swarm seeds of all kinds that follow from the commit and the date, for a given CPU time.

The same command resumes an interrupted campaign, and more minutes extend a finished one. The exit
status is 1 if a seed has failed. Example: make swarm MINUTES=10

Two thirds of the CPU time go to shared clusters. The first seed of each kind follows from the
commit's hash and the date in UTC. Results are kept in `build/swarm` until the code changes.

The report gives the failure rate with its exact 95% confidence interval (Clopper-Pearson), the
failures by invariant, and the share of seeds in which no waiver applied. Read the rate of each
kind, because the cheap kinds supply most of the seeds. `ARGS=--json` prints JSON, and
`make swarm SEEDS=500` runs the first 500 seeds instead. CI keeps to fixed seeds, so that it never
fails by chance, and a nightly workflow runs a campaign.
"""

import argparse
import subprocess
import sys
import time
from datetime import date
from typing import BinaryIO

import msgspec

from meshd.host.adapters.terminal import ProgressLine, print_json, print_line, print_status
from sim.fuzz.campaign import run_in_workers
from tests.long.__main__ import ROOT, fingerprint
from tests.swarm.failure_rates import lines_of, report_of
from tests.swarm.fresh_seeds import FreshCampaign, open_journal, read_journal, unfinished_date

JOURNALS = ROOT / "build" / "swarm"


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.swarm", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="CPU minutes in all (60)")
    parser.add_argument("--processes", type=int, default=2, help="worker processes (2)")
    parser.add_argument("--date", type=date.fromisoformat, help="take the seeds of another day")
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    options = parser.parse_args(arguments)
    if not options.minutes > 0 or options.processes < 1:
        parser.error("--minutes and --processes must be positive")
    return options


def _run(campaign: FreshCampaign, options: argparse.Namespace, journal: BinaryIO) -> None:
    totals = campaign.totals
    with ProgressLine() as line:
        for result in run_in_workers(campaign.seeds(options.minutes * 60), options.processes):
            journal.write(msgspec.json.encode(result) + b"\n")
            failures = len(totals.failed)
            campaign.add(result)
            if len(totals.failed) > failures:
                details = totals.results[result.seed].details
                print_status(f"Seed {result.seed} failed: {details[:400]}")
            spent = f"{campaign.cpu_s.total() / 60:.1f} of {options.minutes:g} CPU minutes"
            line.show(f"{spent}, {totals.seeds:,} seeds, {len(totals.failed)} failed")


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    commit = subprocess.check_output(("git", "rev-parse", "HEAD"), cwd=ROOT, text=True)[:12]
    folder = JOURNALS / f"{commit}-{fingerprint(ROOT)}"  # Results of other code never count.
    today = time.strftime("%Y-%m-%d", time.gmtime())
    day = options.date or unfinished_date(folder, options.minutes * 60) or today
    campaign = FreshCampaign(f"{commit} {day}")
    path = folder / f"{day}.jsonl"
    try:
        with open_journal(path) as journal:
            for result in read_journal(path):
                campaign.add(result)
            print_status(f"Campaign {campaign.label}: {campaign.totals.seeds} seeds are in {path}.")
            _run(campaign, options, journal)
    except BlockingIOError:
        print_status("This campaign is running already. For other seeds, give another --date.")
        return 2
    except KeyboardInterrupt:
        print_status("Interrupted. The same command resumes the campaign.")
        return 130
    if options.json:
        print_json(report_of(campaign))
    else:
        for line in lines_of(report_of(campaign)):
            print_line(line)
    return 1 if campaign.totals.failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
