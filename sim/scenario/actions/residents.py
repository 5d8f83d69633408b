"""The timeline actions that start, update, revert and stop modelled resident programs."""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from meshd.base.mesh_tables import NodeSelector
from protocols.gpus import GpuCount, GpuMemory
from protocols.jobspec import SCRATCH_MB
from sim.scenario.actions.base import BlobSize, TimedAction


class _ResidentAction(TimedAction, frozen=True, kw_only=True):
    """Base class of an operator's requests about a resident program."""

    source: str = msgspec.field(name="from")
    """The node that is asked."""
    name: Annotated[str, Meta(min_length=1)] = "resident"
    """The name of the resident program."""


class ResidentVersionAction(_ResidentAction, frozen=True, kw_only=True):
    """Base class of the actions that order a version of a resident program."""

    canary: NodeSelector = ()
    """The nodes that must prove the version first. By default, an update chooses one."""
    behaviour: Literal["good", "crash", "hang", "fill"] = "good"
    """Whether the program keeps running, exits, stops sending heartbeats, or fills its folder."""
    fails_after: Annotated[str, Meta(min_length=1)] = "1s"
    """Time after each start at which a program crashes, hangs or writes, unless it is good."""
    healthy_after: Annotated[str, Meta(min_length=1)] = "2h"
    """Time for which the version must run without a failure in order to be proven on a node."""
    watchdog: Annotated[str, Meta(min_length=1)] = "0s"
    """Time without a heartbeat after which the program has failed; `0s` for no watchdog."""
    program_bytes: BlobSize = 1_000
    """Size of the program's file, which differs in each version."""
    folder_mb: Annotated[int, Meta(ge=1, le=16_777_216)] = SCRATCH_MB
    """Limit of the program's folder in mebibytes. A disk has 1,024 free, so more can fill it."""
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each copy has for itself. By default it has none."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET
    """The part of one GPU that each copy has instead, in mebibytes."""


class StartResidentAction(ResidentVersionAction, frozen=True, kw_only=True, tag="start-resident"):
    """An action that starts a modelled resident program, like `meshd resident run`."""

    on: NodeSelector
    """The nodes that are to run the program."""
    take_over: bool = False
    """Whether the nodes hand over the program that another node has started, with its folders."""


class UpdateResidentAction(ResidentVersionAction, frozen=True, kw_only=True, tag="update-resident"):
    """An action that orders a resident program's next version, like `meshd resident update`."""

    on: NodeSelector = ()
    """Further nodes that are to run the program, or nodes that return after being taken out."""


class StopResidentAction(_ResidentAction, frozen=True, kw_only=True, tag="stop-resident"):
    """An action that stops a resident program, like `meshd resident stop`.

    At a node other than the one that has started the program, it stops only that node's copy.
    """

    on: NodeSelector = ()
    """The only nodes to stop, which are taken out of the program. By default, all stop."""


class RevertResidentAction(_ResidentAction, frozen=True, kw_only=True, tag="revert-resident"):
    """An action that orders an earlier version again, like `meshd resident revert`."""

    version: Annotated[int, Meta(ge=1)]
    """The number of a version in the program's history."""
    canary: NodeSelector = ()
    """The nodes that must prove the version first. By default, the origin chooses one."""


ResidentAction: TypeAlias = (
    StartResidentAction | UpdateResidentAction | RevertResidentAction | StopResidentAction
)
