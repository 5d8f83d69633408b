"""Checks of which timeline actions each driver supports, with the reasons for the others."""

from typing import get_args

from sim.scenario.actions import (
    Action,
    ApplicationAction,
    AskServiceAction,
    Backup,
    Behave,
    Bootstrap,
    Calm,
    ClearDisk,
    Cut,
    Destroy,
    Disturb,
    FailCommit,
    FailGpu,
    Falsify,
    FillDisk,
    FlipBit,
    GpuAction,
    Heal,
    Kill,
    Mend,
    MergeOperators,
    Outage,
    Partition,
    PublishSky,
    Readmit,
    Reboot,
    Recertify,
    Recover,
    Relieve,
    Renew,
    RepairGpus,
    ReplaceKey,
    ResidentAction,
    Restart,
    Restore,
    RestoreBackup,
    RetireKeys,
    Revoke,
    Rollback,
    Serve,
    Settled,
    ShareCpu,
    ShowServiceAction,
    Slow,
    Starve,
    StopServiceAction,
    Submit,
    Swallow,
    Tell,
    UpdateServiceAction,
    Wipe,
)
from sim.scenario.errors import ScenarioError
from sim.scenario.hardware import has_gpus
from sim.scenario.schema import Scenario

_HEAP = "; use the heap driver"
"""The advice appended to an error about an action that only the heap driver supports."""

_DISK = f"its daemons use real disks, into which it cannot inject faults{_HEAP}"
"""The reason why drivers that run real daemons do not support disk faults."""

_LIE = f"its daemons are honest: only modelled nodes can misbehave{_HEAP}"
"""The reason why drivers that run real daemons do not support Byzantine faults."""

_REQUEST = f"its daemons take this request only through their control sockets{_HEAP}"
"""The reason why drivers that run real daemons do not support the requests of operators."""

_GPUS = f"its daemons have no modelled GPUs{_HEAP}"
"""The reason why drivers that run real daemons do not support GPUs."""

_HEAP_ONLY: dict[type[Action], str] = {
    ShareCpu: f"its daemons run at the speed of this computer{_HEAP}",
    Slow: f"its daemons run at the speed of this computer{_HEAP}",
    FailCommit: _DISK,
    FillDisk: _DISK,
    ClearDisk: _DISK,
    FlipBit: _DISK,
    **dict.fromkeys((Starve, Relieve), f"its daemons use the kernel of this computer{_HEAP}"),
    **dict.fromkeys((FailGpu, RepairGpus), _GPUS),
    Reboot: f"its daemons cannot start with a wrong clock{_HEAP}",
    Backup: _DISK,
    Rollback: _DISK,
    RestoreBackup: _DISK,
    Wipe: _DISK,
    Destroy: _DISK,
    **dict.fromkeys((Readmit, Renew, Revoke, Bootstrap), _REQUEST),
    **dict.fromkeys((ReplaceKey, MergeOperators, Recertify, RetireKeys), _REQUEST),
    PublishSky: f"its nodes and links are those of one constellation{_HEAP}",
    Swallow: _LIE,
    Falsify: _LIE,
    Behave: _LIE,
    Tell: _LIE,
    **dict.fromkeys(
        get_args(ApplicationAction | ResidentAction),
        f"it does not model programs or workers{_HEAP}",
    ),
    **dict.fromkeys(
        (AskServiceAction, ShowServiceAction, StopServiceAction, UpdateServiceAction),
        f"reading a ledger needs modelled workers{_HEAP}",
    ),
    Settled: f"invariants need to read the state of modelled nodes{_HEAP}",
}
"""The action types that only the heap driver supports, each with the reason to report."""


_MODELLED_KEYS = (
    "outputs_of",
    "model_family",
    "input_compression_ratio",
    "output_compression_ratio",
)
"""The keys of a job that only the heap driver's client supports."""

_LINK_FAULTS = (
    *(Outage, Restore, Cut, Mend, Kill, Restart, Destroy),
    *(Partition, Heal, Disturb, Calm, Recover),
)
"""The action types that the emulator supports. They act on links, and leave programs running."""

_NO_DAEMONS = "it runs no daemons, only programs and the faults of links"
"""The reason why the emulator does not support the other actions and the workload of daemons."""


def unsupported_reason(action: Action, driver: str) -> str:
    """Return the reason why a driver does not support an action, or "" if it does."""
    if driver == "heap":
        return ""
    if driver == "emulator":
        return "" if isinstance(action, _LINK_FAULTS) else _NO_DAEMONS
    match action:
        case Kill(torn=True):
            return f"`torn` commits need a modelled disk{_HEAP}"
        case Submit(varying=True) | Submit(reuse=str()) | Serve(answers=True):
            return f"`answers`, `reuse` and `varying` need modelled workers{_HEAP}"
        case Submit() if keys := [key for key in _MODELLED_KEYS if getattr(action, key)]:
            return f"a job with `{keys[0]}` needs a modelled client{_HEAP}"
        case Submit() if action.published:
            return f"a job over `published` files needs a modelled client{_HEAP}"
        case Partition(one_way=True) | Cut(one_way=True):
            return f"a TCP stream that is blocked one way carries nothing either way{_HEAP}"
        case Disturb() if driver == "real" and (action.loss or action.burst):
            return "loopback TCP has no loss; use the full driver to simulate loss"
        case Disturb():
            default = Disturb(nodes=())
            for field in ("duplicate", "reorder", "corrupt", "replay", "outbox_bytes"):
                if getattr(action, field) != getattr(default, field):
                    return f"{field}: a TCP stream supports only loss, burst, delay and rate{_HEAP}"
            return ""
        case _:
            has_demand = isinstance(action, GpuAction) and (action.gpus or action.gpu_memory_mb)
            return _GPUS if has_demand else _HEAP_ONLY.get(type(action), "")


def check_supported(scenario: Scenario, driver: str) -> None:
    """Check that a driver supports every action of a scenario, and its liveness check.

    Raises:
        ScenarioError: For the first action that the driver does not support.
    """
    _check_programs(scenario, driver)
    if scenario.truth and driver not in ("heap", "full"):
        message = f"the links of the {driver} driver always follow the prediction"
        advice = "remove [truth]" if driver == "emulator" else "use the heap or the full driver"
        raise ScenarioError(f"{message}: {advice}", "truth")
    if has_gpus(scenario) and driver in ("full", "real"):
        key = "node.gpus" if scenario.node.gpus else "hardware"
        raise ScenarioError(f"the {driver} driver cannot give nodes `gpus`: {_GPUS}", key)
    for key in ("jobs", "timeline"):
        for index, action in enumerate(getattr(scenario, key)):
            if reason := unsupported_reason(action, driver):
                tag = action.__struct_config__.tag
                message = f"the {driver} driver cannot {tag!r}: {reason}"
                raise ScenarioError(message, f"{key}[{index}]")
    if scenario.liveness is not None and (reason := unsupported_reason(Settled(), driver)):
        message = f"the {driver} driver cannot check that the mesh has recovered: {reason}"
        raise ScenarioError(message, "liveness")


def _check_programs(scenario: Scenario, driver: str) -> None:
    """Check that programs run under the emulator, and that it is given nothing else to run."""
    if driver != "emulator":
        if scenario.programs:
            message = f"the {driver} driver cannot run programs: leave out --driver"
            raise ScenarioError(message, "programs[0]")
        return
    if not scenario.programs:
        raise ScenarioError("the emulator needs [[programs]] to run, and this scenario has none")
    for key in ("packets", "letters", "script"):
        if getattr(scenario, key):
            raise ScenarioError(f"the emulator driver cannot run {key}: {_NO_DAEMONS}", key)
    if scenario.bookings:
        raise ScenarioError("the emulator's paths use every pass: remove the bookings", "bookings")
    if scenario.node.asleep:
        raise ScenarioError("the emulator has no daemons to start: use an outage", "node.asleep")
