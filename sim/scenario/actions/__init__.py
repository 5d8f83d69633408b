"""The actions that a scenario's timeline can contain: workload, faults and recovery.

Each action is one struct. Its fields are the TOML keys of a `[[timeline]]` entry, and the key `do`
selects the struct. They are defined by subject in workload.py, operations.py and faults.py.
"""

from typing import TypeAlias, get_args

from meshd.base.mesh_tables import MemorySize as MemorySize
from meshd.base.mesh_tables import NodeSelector as NodeSelector
from meshd.base.mesh_tables import Positive as Positive
from sim.scenario.actions.base import FIXED_NODES_MAX as FIXED_NODES_MAX
from sim.scenario.actions.base import Arrivals as Arrivals
from sim.scenario.actions.base import LetterSize as LetterSize
from sim.scenario.actions.base import PayloadSize as PayloadSize
from sim.scenario.actions.base import RegionalAction
from sim.scenario.actions.faults import (
    Announce,
    Backup,
    Behave,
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
    Heal,
    Kill,
    Mend,
    Outage,
    Partition,
    Pause,
    Reboot,
    Recover,
    Relieve,
    RepairGpus,
    Restart,
    Restore,
    RestoreBackup,
    Resume,
    Rollback,
    Settled,
    ShareCpu,
    Skew,
    Slow,
    Starve,
    Swallow,
    Tell,
    Wipe,
)
from sim.scenario.actions.faults import BlobKind as BlobKind
from sim.scenario.actions.faults import CredentialLie as CredentialLie
from sim.scenario.actions.faults import IdentityLie as IdentityLie
from sim.scenario.actions.faults import RecordLie as RecordLie
from sim.scenario.actions.operations import (
    Bootstrap,
    Drain,
    KeyAction,
    MergeOperators,
    PublishSky,
    Readmit,
    Recertify,
    Renew,
    ReplaceKey,
    RetireKeys,
    Revoke,
    Start,
    Undrain,
)
from sim.scenario.actions.residents import ResidentAction as ResidentAction
from sim.scenario.actions.residents import (
    ResidentVersionAction,
    RevertResidentAction,
    StartResidentAction,
    StopResidentAction,
    UpdateResidentAction,
)
from sim.scenario.actions.service_calls import (
    AskServiceAction,
    ServiceAction,
    ShowServiceAction,
    StopServiceAction,
    UpdateServiceAction,
)
from sim.scenario.actions.workload import (
    Cancel,
    Infer,
    MapCalls,
    ModelServer,
    OpenStream,
    Ping,
    Post,
    Publish,
    Remove,
    Retry,
    Send,
    Serve,
    ServeModel,
    Standing,
    StopModel,
    Submit,
    UpdateModel,
)

__all__ = [
    "Announce",
    "AskServiceAction",
    "Backup",
    "Behave",
    "Bootstrap",
    "Calm",
    "Cancel",
    "ClearDisk",
    "Cut",
    "Destroy",
    "Disturb",
    "Drain",
    "FailCommit",
    "FailGpu",
    "Falsify",
    "FillDisk",
    "FlipBit",
    "Heal",
    "Infer",
    "KeyAction",
    "Kill",
    "MapCalls",
    "Mend",
    "MergeOperators",
    "ModelServer",
    "OpenStream",
    "Outage",
    "Partition",
    "Pause",
    "Ping",
    "Post",
    "Publish",
    "PublishSky",
    "Readmit",
    "Reboot",
    "Recertify",
    "Recover",
    "RegionalAction",
    "Relieve",
    "Remove",
    "Renew",
    "RepairGpus",
    "ReplaceKey",
    "Restart",
    "Restore",
    "RestoreBackup",
    "Resume",
    "RetireKeys",
    "Retry",
    "RevertResidentAction",
    "Revoke",
    "Rollback",
    "Send",
    "Serve",
    "ServeModel",
    "ServiceAction",
    "Settled",
    "ShareCpu",
    "ShowServiceAction",
    "Skew",
    "Slow",
    "Standing",
    "Start",
    "StartResidentAction",
    "Starve",
    "StopModel",
    "StopResidentAction",
    "StopServiceAction",
    "Submit",
    "Swallow",
    "TableAction",
    "Tell",
    "Undrain",
    "UpdateModel",
    "UpdateResidentAction",
    "UpdateServiceAction",
    "Wipe",
]

Action: TypeAlias = (
    Send
    | Ping
    | Post
    | Submit
    | Cancel
    | Retry
    | Remove
    | Serve
    | AskServiceAction
    | ShowServiceAction
    | StopServiceAction
    | UpdateServiceAction
    | Publish
    | Standing
    | ResidentAction
    | OpenStream
    | ServeModel
    | UpdateModel
    | ModelServer
    | StopModel
    | Infer
    | MapCalls
    | PublishSky
    | Start
    | Bootstrap
    | Kill
    | Restart
    | Destroy
    | Wipe
    | Renew
    | Readmit
    | ReplaceKey
    | MergeOperators
    | Recertify
    | RetireKeys
    | Revoke
    | Drain
    | Undrain
    | Partition
    | Heal
    | Outage
    | Announce
    | Restore
    | Cut
    | Mend
    | Disturb
    | Calm
    | Pause
    | Slow
    | ShareCpu
    | Resume
    | Skew
    | Reboot
    | FailCommit
    | FillDisk
    | ClearDisk
    | Starve
    | Relieve
    | FailGpu
    | RepairGpus
    | FlipBit
    | Backup
    | RestoreBackup
    | Rollback
    | Swallow
    | Falsify
    | Behave
    | Tell
    | Recover
    | Settled
)

ACTIONS: dict[str, type[Action]] = {
    str(kind.__struct_config__.tag): kind for kind in get_args(Action)
}
"""The struct type of each timeline action, keyed by its `do` value."""

DURATION_FIELDS = (
    *("lasting", "lifetime", "by", "lag", "cost", "delay", "every", "down"),
    *("warning", "compute", "prompt_compute", "wait", "strict", "idle", "effective"),
    *("fails_after", "healthy_after", "watchdog", "start", "first_token", "start_timeout"),
    *("first_token_within", "last_token_within"),
)
"""The fields of timeline actions whose values are durations."""

ApplicationAction: TypeAlias = (
    OpenStream | ServeModel | UpdateModel | ModelServer | StopModel | Infer | MapCalls
)
"""The actions that use the daemon's streams or model serving, which run above the node."""

TableAction: TypeAlias = Submit | Infer
"""The actions that can take their jobs or requests from a `table`."""

GpuAction: TypeAlias = Submit | Serve | Standing | ServeModel | MapCalls | ResidentVersionAction
"""The actions whose work can ask for GPUs."""

TemporaryAction: TypeAlias = (
    Kill
    | Wipe
    | Drain
    | Partition
    | Outage
    | Cut
    | Disturb
    | Pause
    | Slow
    | ShareCpu
    | Skew
    | Reboot
    | FillDisk
    | Starve
    | FailGpu
    | RestoreBackup
    | Rollback
    | Swallow
    | Falsify
)
"""The faults that accept `for`. Each is ended by the action that its `undo` method returns."""

CrashAction: TypeAlias = Kill | Wipe | Rollback | RestoreBackup
"""The faults that keep their nodes down until a `restart`."""

FaultAction: TypeAlias = TemporaryAction | Destroy | Revoke | FailCommit | FlipBit | Tell
"""All actions that inject a fault. A scenario may not have one at or after `liveness.at`."""

LifecycleAction: TypeAlias = Start | Kill | Restart | Destroy | Wipe | Skew | Reboot | Recover
"""An action that changes which nodes are running, or sets their clocks."""
