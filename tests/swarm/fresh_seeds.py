"""Chooses the seeds of a campaign, and keeps their results so that it can resume."""

import fcntl
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import msgspec

from sim.engine.random_streams import random_stream
from sim.fuzz.absences import ABSENCE_SEEDS
from sim.fuzz.campaign import CampaignResult
from sim.fuzz.chains import CHAIN_SEEDS
from sim.fuzz.cluster import CLUSTER_FIRST_SEED
from sim.fuzz.gpus import GPU_SEEDS
from sim.fuzz.ledgers import LEDGER_SEEDS
from sim.fuzz.lost_disks import LOST_DISK_SEEDS
from sim.fuzz.packs import PACK_SEEDS
from sim.fuzz.removals import REMOVALS_FIRST_SEED
from sim.fuzz.restores import RESTORES_FIRST_SEED
from sim.fuzz.seed_run import SeedResult
from sim.fuzz.servers import SERVER_SEEDS
from sim.fuzz.silences import SILENCE_SEEDS
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED


@dataclass(frozen=True)
class Kind:
    """A range of seeds that draw scenarios of one kind, and its share of the CPU time."""

    name: str
    seeds: range
    share: float


def _range(start: int, stop: int) -> range:
    """Leave out the first seeds of a range, which tests use and which remove no jobs."""
    return range(start + REMOVALS_FIRST_SEED, stop)


_CLUSTER_RESTORES = CLUSTER_FIRST_SEED + RESTORES_FIRST_SEED

KINDS = (
    Kind("plain", _range(0, RESTORES_FIRST_SEED), 1 / 16),
    Kind("restores", _range(RESTORES_FIRST_SEED, CLUSTER_FIRST_SEED), 1 / 16),
    Kind("cluster", _range(CLUSTER_FIRST_SEED, _CLUSTER_RESTORES), 1 / 3),
    Kind("cluster restores", _range(_CLUSTER_RESTORES, UNATTENDED_FIRST_SEED), 1 / 3),
    Kind("unattended", _range(UNATTENDED_FIRST_SEED, CHAIN_SEEDS.start), 1 / 30),
    Kind("chains", _range(CHAIN_SEEDS.start, CHAIN_SEEDS.stop), 1 / 30),
    Kind("lost disks", _range(LOST_DISK_SEEDS.start, LOST_DISK_SEEDS.stop), 1 / 60),
    Kind("silences", _range(SILENCE_SEEDS.start, SILENCE_SEEDS.stop), 1 / 60),
    Kind("ledgers", _range(LEDGER_SEEDS.start, LEDGER_SEEDS.stop), 1 / 30),
    Kind("absences", _range(ABSENCE_SEEDS.start, ABSENCE_SEEDS.stop), 1 / 60),
    Kind("GPUs", _range(GPU_SEEDS.start, GPU_SEEDS.stop), 1 / 40),
    Kind("servers", _range(SERVER_SEEDS.start, SERVER_SEEDS.stop), 1 / 60),
    Kind("packs", _range(PACK_SEEDS.start, PACK_SEEDS.stop), 1 / 60),
)


class FreshCampaign:
    """A campaign whose seeds follow from its label, which is a commit's hash and a date."""

    def __init__(self, label: str) -> None:
        self.label = label
        self.totals = CampaignResult()
        self.cpu_s: Counter[Kind] = Counter()
        """The CPU time of each kind, including the repetitions that check determinism."""

    def first_seed(self, kind: Kind) -> int:
        return random_stream(kind.seeds.start, self.label).choice(kind.seeds)

    def add(self, result: SeedResult) -> None:
        self.totals.add(result)
        (kind,) = (each for each in KINDS if result.seed in each.seeds)
        self.cpu_s[kind] += result.cpu_s

    def seeds(self, cpu_s: float) -> Iterator[int]:
        """Yield a seed of the kind that lags most behind its share, until the time is used up."""
        unused = {kind: self._unused(kind) for kind in KINDS}
        while self.cpu_s.total() < cpu_s:
            yield next(unused[min(KINDS, key=lambda kind: self.cpu_s[kind] / kind.share)])

    def _unused(self, kind: Kind) -> Iterator[int]:
        first = self.first_seed(kind)
        for part in (range(first, kind.seeds.stop), range(kind.seeds.start, first)):
            yield from (seed for seed in part if seed not in self.totals.results)


def read_journal(path: Path) -> list[SeedResult]:
    """Return the results in a journal, without a last line that an interruption has torn."""
    lines = path.read_bytes().split(b"\n")[:-1]
    return [msgspec.json.decode(line, type=SeedResult) for line in lines]


@contextmanager
def open_journal(path: Path) -> Iterator[BinaryIO]:
    """Open a journal for appending, or raise `BlockingIOError` if another campaign has it open."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("ab", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        file.truncate(path.read_bytes().rfind(b"\n") + 1)
        yield file


def unfinished_date(folder: Path, cpu_s: float) -> str | None:
    """Return the date of the latest journal in a folder, if it has less than this CPU time."""
    latest = max(folder.glob("*.jsonl"), default=None)
    if latest is None or sum(result.cpu_s for result in read_journal(latest)) >= cpu_s:
        return None
    return latest.stem
