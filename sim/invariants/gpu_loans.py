"""The checker's own record of who has each GPU of one node, and the rules for lending them."""

from collections import Counter
from typing import NamedTuple

from msgspec import UnsetType

from meshd.core import GpuProbed, GpusClaimed, GpusReleased, ResidentEnded, ShardFinished
from meshd.core.gpus import GpuGrant
from meshd.scheduler.jobs.holder.gpu_lender import PROBE_BACKOFF
from protocols.gpus import GpuDemand, gpus_in
from protocols.types import SECOND, Instant
from sim.engine.host import Host
from sim.engine.modelled_gpus import PROBE_NS
from sim.invariants.invariant import Step, require


class _Loan(NamedTuple):
    """The GPUs that one run, resident program or replica has been granted."""

    grant: GpuGrant
    operator: str


class GpuLoans:
    """Follows the GPUs of one life of a node. A loan lasts until its end has been reported."""

    def __init__(self, host: Host, reached: Counter[str]) -> None:
        self._host = host
        self._sizes_mb = host.config.work.gpus
        self._reached = reached
        self._loans: dict[str, _Loan] = {}
        self.claims: dict[str, GpusClaimed] = {}
        """The claims of replicas, by name."""
        self._withdrawn: dict[int, Instant] = {}
        """The time of the latest report of each GPU that the node knows to be sick."""
        self._reports: Counter[int] = Counter()

    def on_event(self, step: Step) -> None:
        """Follow an event that ends a loan, begins a claim or reports a GPU's health."""
        match step.event:
            case ShardFinished(run=run, code=code):
                gpus = self._host.gpus
                is_spoiled = self._loans.pop(run, None) and gpus and run in gpus.spoiled
                require(code != "ok" or not is_spoiled, "no result of a sick GPU counts", run)
            case ResidentEnded(run=run):
                self._loans.pop(run, None)
            case GpusClaimed(claim=name) as claim:
                self.claims[name] = claim
            case GpusReleased(claim=name):
                self._loans.pop(name, None)
                self.claims.pop(name, None)
            case GpuProbed(device=device, fault=""):
                self._reached["a withdrawn GPU came back"] += device in self._withdrawn
                self._withdrawn.pop(device, None)
            case GpuProbed(device=device):
                self._withdrawn[device] = step.now
                self._reports[device] += 1

    def lend(
        self, borrower: str, demand: GpuDemand, grant: GpuGrant | UnsetType, operator: str
    ) -> None:
        """Check the grant with which some work starts, and record it."""
        about = (self._host.name, borrower, grant)
        given = GpuDemand(len(set(grant.devices)), grant.memory_mb) if grant else GpuDemand()
        require(not demand.gpus or given == demand, "work gets the GPUs that it needs", *about)
        if not grant:
            return
        self._loans.pop(borrower, None)  # A claim replaces its namesake.
        for device in grant.devices:
            require(device not in self._withdrawn, "no withdrawn GPU is lent", *about)
            require(self._has_room(device, grant.memory_mb), "no GPU is lent twice", *about)
            require(self._is_open_to(device, operator), "no two operators share a GPU", *about)
            self._reached["two runs shared a GPU"] += bool(self._loans_of(device))
        self._reached["a run had whole GPUs"] += not grant.memory_mb
        self._loans[borrower] = _Loan(grant, operator)

    def can_lend(self, demand: GpuDemand, operator: str) -> bool:
        """Return whether enough GPUs are free and healthy for one more run."""
        healthy = (each for each in range(len(self._sizes_mb)) if each not in self._withdrawn)
        free = [each for each in healthy if self._has_room(each, demand.memory_mb)]
        return sum(self._is_open_to(each, operator) for each in free) >= demand.gpus

    def check_recovered(self, recovered_at: Instant, now: Instant) -> None:
        """Check that the node offers each healed GPU again, unless its next probe is not due."""
        host = self._host
        for device, since in self._withdrawn.items():
            delay_ns = PROBE_BACKOFF.delay_ns(self._reports[device] - 1) + PROBE_NS + SECOND
            is_waiting = now <= max(since, recovered_at) + delay_ns
            require(is_waiting, "a healed GPU comes back", host.name, device)
        offered = gpus_in(host.running.cluster.directory.members[host.id].presence.features).gpus
        healthy = len(self._sizes_mb) - len(self._withdrawn)
        require(offered == healthy, "a node advertises its healthy GPUs", host.name, offered)

    def _loans_of(self, device: int) -> list[_Loan]:
        return [loan for loan in self._loans.values() if device in loan.grant.devices]

    def _has_room(self, device: int, part_mb: int) -> bool:
        """Return whether a GPU has room for a part, or is unused if `part_mb` is 0."""
        size_mb = self._sizes_mb[device]
        lent_mb = sum(loan.grant.memory_mb or size_mb for loan in self._loans_of(device))
        return lent_mb + (part_mb or size_mb) <= size_mb

    def _is_open_to(self, device: int, operator: str) -> bool:
        return all(loan.operator == operator for loan in self._loans_of(device))
