"""The GPUs of a simulated host, with their faults and with the checks by which a daemon finds them.

The node decides which run gets which GPU. Like a daemon, `HostGpus` learns of a fault only when it
looks: before a run, after it, at a periodic check, or when the node asks it to probe.
"""

from collections.abc import Callable, Iterable
from typing import Literal, NamedTuple, TypeAlias

from meshd.core import Event, GpuProbed
from meshd.core.gpus import IDLE_SAMPLE_S, WHOLE_SAMPLE_S, GpuGrant
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.features import ACCELERATOR
from protocols.gpus import GpuUse
from protocols.types import SECOND, Duration, Instant

GpuFault: TypeAlias = Literal["errors", "lost"]
"""The ways in which a GPU fails: it computes wrongly, or it stops answering."""

FAULT_TEXTS: dict[GpuFault, str] = {
    "errors": "it has new uncorrected memory errors",
    "lost": "it has fallen off the bus",
}
"""The description of each fault that a check reports."""

CUDA = f"{ACCELERATOR}cuda"
"""The feature by which a node with GPUs says that it can run models on them."""

PROBE_NS = SECOND
"""Time that a probe of a withdrawn GPU takes, since it starts a process."""


class _Loan(NamedTuple):
    """The GPUs that one run, resident program or replica has."""

    grant: GpuGrant
    since: Instant
    power_w: float
    abort: Callable[[], None] | None
    """Ends the borrower with "gpu-shortage". It is None for a replica, which its node ends."""


class HostGpus:
    """The GPUs of one host. Their faults outlast its crashes.

    Args:
        policy: The work policy that lists the GPUs, and whose spacecraft says what they draw.
        post: Queues an event for the host's node, unless that is down.
    """

    def __init__(
        self,
        policy: WorkPolicy,
        now: Callable[[], Instant],
        call_after: Callable[[Duration, Callable[[], None]], None],
        post: Callable[[Event], None],
    ) -> None:
        self.sizes_mb = policy.gpus
        self.each_w = policy.craft.gpu_w / len(policy.gpus) if policy.craft else 0.0
        """The power that one GPU draws at full speed, or 0 if that is not modelled."""
        self._now = now
        self._call_after = call_after
        self._post = post
        self.faults: dict[int, GpuFault] = {}
        """The present fault of each sick GPU."""
        self.spoiled: set[str] = set()
        """The borrowers whose GPU was sick at some time during their latest loan."""
        self._unseen: dict[int, GpuFault] = {}
        """The faults that have struck since the last check, even if they have ended."""
        self._reported: set[int] = set()
        """The GPUs that the running node was last told are sick."""
        self._loans: dict[str, _Loan] = {}
        self._ended_s = self._ended_j = 0.0
        self._crashes = 0

    # --- loans ----------------------------------------------------------------------------------

    def lend(
        self,
        borrower: str,
        grant: GpuGrant,
        abort: Callable[[], None] | None = None,
        speed: float = 0.0,
    ) -> None:
        """Hand over the GPUs of a grant, and call `abort` at once if one of them is sick.

        Args:
            speed: The throttled speed of a shard, by which it draws power. Other work has none.
        """
        self._check(grant.devices)  # A fault that has ended does not concern the new borrower.
        self.take_back(borrower)  # A claim replaces its namesake.
        power_w = self.count_of(grant) * self.each_w * speed
        self._loans[borrower] = _Loan(grant, self._now(), power_w, abort)
        self.spoiled.discard(borrower)
        if not self.faults.keys().isdisjoint(grant.devices):
            self.spoiled.add(borrower)
            self._abort(borrower)

    def count_of(self, grant: GpuGrant) -> float:
        """Return the number of a grant's GPUs, in which a part counts by its share of memory."""
        return grant.memory_mb / self.sizes_mb[grant.devices[0]] or len(grant.devices)

    def check_after(self, borrower: str) -> None:
        """Check the GPUs of a result or a checkpoint, and abort the run if one has been sick."""
        if loan := self._loans.get(borrower):
            self._check(loan.grant.devices)

    def take_back(self, borrower: str) -> GpuUse | None:
        """End a loan, and return what its GPUs have measured, or None if there was no loan."""
        loan = self._loans.pop(borrower, None)
        if loan is None:
            return None
        self._ended_s += self.count_of(loan.grant) * self._age_s(loan)
        self._ended_j += loan.power_w * self._age_s(loan)
        energy_j = loan.power_w * self._age_s(loan) if self.each_w else None
        return GpuUse(len(loan.grant.devices), energy_j, loan.grant.memory_mb or None, 1.0)

    @property
    def lent_s(self) -> float:
        """The GPU-seconds of all loans until now."""
        running = (self.count_of(loan.grant) * self._age_s(loan) for loan in self._loans.values())
        return self._ended_s + sum(running)

    @property
    def energy_j(self) -> float:
        """The energy that shards have used on the GPUs until now."""
        running = (loan.power_w * self._age_s(loan) for loan in self._loans.values())
        return self._ended_j + sum(running)

    def _age_s(self, loan: _Loan) -> float:
        return (self._now() - loan.since) / SECOND

    def _abort(self, borrower: str) -> None:
        abort = self._loans[borrower].abort
        if abort is not None:
            self.take_back(borrower)
            abort()

    def _borrowers_of(self, device: int) -> list[str]:
        return [name for name, loan in self._loans.items() if device in loan.grant.devices]

    # --- faults ---------------------------------------------------------------------------------

    def fail(self, device: int, fault: GpuFault) -> None:
        """Make a GPU sick. A lost one crashes its programs, whereas errors let them run on."""
        self.faults[device] = self._unseen[device] = fault
        borrowers = self._borrowers_of(device)
        self.spoiled.update(borrowers)
        interval_ns = round(SECOND * (WHOLE_SAMPLE_S if borrowers else IDLE_SAMPLE_S))
        has_crashed = borrowers and fault == "lost"
        delay_ns = 0 if has_crashed else interval_ns - self._now() % interval_ns
        self._call_after(delay_ns, lambda: self._check([device]))

    def repair(self) -> None:
        """End all faults. The node learns of that only when it probes."""
        self.faults.clear()

    def probe(self, device: int) -> None:
        """Try a withdrawn GPU, and report the result after `PROBE_NS`."""
        crashes = self._crashes

        def answer() -> None:
            if crashes == self._crashes:
                self._check([device])
                self._report(device, self.faults.get(device))

        self._call_after(PROBE_NS, answer)

    def on_started(self) -> None:
        """Have a new daemon find the faults that its predecessor has left."""
        self._unseen.clear()
        self._reported.clear()
        self._check(sorted(self.faults))

    def on_killed(self) -> None:
        self._crashes += 1
        for borrower in list(self._loans):
            self.take_back(borrower)

    def _check(self, devices: Iterable[int]) -> None:
        """Report the faults of some GPUs that are news, and then end the runs that they harmed."""
        for device in devices:
            if fault := self._unseen.pop(device, None) or self.faults.get(device):
                if device not in self._reported:
                    self._report(device, fault)
                for borrower in self._borrowers_of(device):
                    self._abort(borrower)

    def _report(self, device: int, fault: GpuFault | None) -> None:
        if fault:
            self._reported.add(device)
        else:
            self._reported.discard(device)
        self._post(GpuProbed(device, FAULT_TEXTS[fault] if fault else ""))
