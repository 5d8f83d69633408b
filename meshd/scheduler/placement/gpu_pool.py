"""The record of which run has which of a node's GPUs, and the exact test of whether one more fits.

A shard borrows GPUs for one run. A resident program or a model's replica has a claim, which lasts
until it is released, and which keeps new shards off its GPUs while it waits for running ones.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass

from meshd.core.gpus import GPU_SHORTAGE, GPUS_RESERVED, TOO_FEW_GPUS, GpuGrant
from protocols.gpus import GpuDemand, NodeGpus
from protocols.types import Instant


@dataclass(slots=True, eq=False)
class GpuLoan:
    """The GPUs that one run asks for, and those that are set aside for it."""

    demand: GpuDemand
    operator: str = ""
    devices: tuple[int, ...] = ()
    ends_at: Instant = 0
    """The time at which a running shard is expected to return its GPUs."""
    is_implied: bool = False
    """Whether a shard needs its GPU only for its accelerator, which another node may not count."""
    is_granted: bool = False
    """Whether a claim's process may use `devices`. Until then, they are only reserved for it."""
    is_withdrawn: bool = False
    """Whether a granted claim has a GPU that has fallen sick, so that its process must end."""

    @property
    def grant(self) -> GpuGrant:
        return GpuGrant(self.devices, self.demand.memory_mb)


class GpuPool:
    """Chooses GPUs by best fit. The runs of two operators never share one.

    Attributes:
        faults: The reason for each withdrawn GPU, by its index.
        loans: The loans of the shards that run, or that are being stopped.
        claims: The claims by name, oldest first.
    """

    def __init__(self, sizes_mb: tuple[int, ...] = ()) -> None:
        self.sizes_mb = sizes_mb
        self.faults: dict[int, str] = {}
        self.loans: list[GpuLoan] = []
        self.claims: dict[str, GpuLoan] = {}

    @property
    def healthy(self) -> NodeGpus:
        """The GPUs that are not withdrawn."""
        return NodeGpus.of([mb for at, mb in enumerate(self.sizes_mb) if at not in self.faults])

    @property
    def claimed_share(self) -> float:
        """The share of all GPUs that claims have been granted, from 0 to 1."""
        granted = (claim for claim in self.claims.values() if claim.is_granted)
        return sum(claim.demand.share_of(self.sizes_mb) for claim in granted)

    def has_claim(self, name: str, demand: GpuDemand) -> bool:
        """Return whether a claim with this name and demand waits or holds healthy GPUs."""
        claim = self.claims.get(name)
        return claim is not None and claim.demand == demand and not claim.is_withdrawn

    def choose(
        self, loan: GpuLoan, ended: Container[GpuLoan | None] = (), excluded: Container[int] = ()
    ) -> tuple[int, ...]:
        """Return the GPUs on which a run could start now, or () if there are too few.

        A part goes to the fullest GPU that has room for it, so that the others stay whole.

        Args:
            ended: The loans that are taken to be over.
            excluded: The GPUs that must not be chosen.
        """
        count, part_mb = loan.demand
        others = (each for each in self._all() if each is not loan and each not in ended)
        free_mb = self._free_mb(others, loan.operator if part_mb else None)
        fitting = [at for at, mb in free_mb.items() if mb >= part_mb and at not in excluded]
        if part_mb:
            fitting.sort(key=lambda at: (free_mb[at] == self.sizes_mb[at], free_mb[at]))
        else:
            fitting.sort(key=lambda at: -free_mb[at])
        return tuple(sorted(fitting[:count])) if len(fitting) >= count else ()

    def soonest(self, loan: GpuLoan) -> tuple[Instant, tuple[int, ...]]:
        """Return when running shards should have made room for a run, and on which GPUs.

        The time is 0 if there is room now. There are no GPUs if `refusal` has a code.
        """
        at = 0
        ended: set[GpuLoan] = set()
        for other in sorted(self.loans, key=lambda each: each.ends_at):
            if self.choose(loan, ended):
                break
            at = other.ends_at
            ended.add(other)
        return at, self.choose(loan, ended)

    def refusal(self, loan: GpuLoan) -> str:
        """Return the code of the reason why no shard's end would let a run start, or ""."""
        if not NodeGpus.of(self.sizes_mb).can_serve(loan.demand):
            return TOO_FEW_GPUS
        if not self.healthy.can_serve(loan.demand):
            return GPU_SHORTAGE
        return "" if self.choose(loan, self.loans) else GPUS_RESERVED

    def idle(self) -> NodeGpus:
        """Return the number of unused GPUs, and the largest part that any GPU has free."""
        operators = {loan.operator for loan in self._all()} or {""}
        parts = (mb for each in operators for mb in self._free_mb(self._all(), each).values())
        return NodeGpus(len(self._free_mb(self._all(), None)), max(parts, default=0))

    def planned_mb(self, demand: GpuDemand) -> int:
        """Return a run's `Size.gpu_mb`, in which each whole GPU counts as the largest."""
        return demand.memory_mb or demand.gpus * max(self.sizes_mb, default=0)

    def unclaimed_mb(self) -> int:
        """Return the `Size.gpu_mb` that shards can have in all, beside faults and claims."""
        whole_mb = self.planned_mb(GpuDemand(1))
        free_mb = {at: whole_mb for at in range(len(self.sizes_mb)) if at not in self.faults}
        for claim in self.claims.values():
            for device in free_mb.keys() & claim.devices:
                free_mb[device] -= claim.demand.memory_mb or whole_mb
        return sum(free_mb.values())

    def _all(self) -> list[GpuLoan]:
        return [*self.loans, *self.claims.values()]

    def _free_mb(self, loans: Iterable[GpuLoan], operator: str | None) -> dict[int, int]:
        """Return the free memory of the healthy GPUs that are unused, or that a part may share.

        Args:
            operator: The operator of that part, or None to return only the unused GPUs.
        """
        free_mb = {at: mb for at, mb in enumerate(self.sizes_mb) if at not in self.faults}
        for loan in loans:
            for device in free_mb.keys() & loan.devices:
                if loan.demand.memory_mb and loan.operator == operator:
                    free_mb[device] -= loan.demand.memory_mb
                else:
                    del free_mb[device]
        return free_mb
