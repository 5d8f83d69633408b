"""Runs the commands of `exec_resident` in the folders of simulated resident programs."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from stat import S_ISREG

from meshd.base.units import BLOCK_BYTES
from meshd.core.folder_quota import FolderUse
from sim.engine.modelled_residents import set_folder_use
from sim.engine.program_shards import ProgramOrder, ProgramResult
from sim.engine.simulator import Simulator


def run_beside(
    simulator: Simulator,
    order: ProgramOrder,
    programs: Path,
    run: Callable[[ProgramOrder], ProgramResult],
) -> ProgramResult:
    """Run a command in its program's folder, and apply what it has changed to the host's disk.

    Args:
        programs: The real folder that holds the folders of the host's programs.
    """
    assert order.shard.beside
    key = order.shard.beside.key
    folder = programs / key
    folder.mkdir(parents=True, exist_ok=True)
    result = run(replace(order, folder=folder))
    set_folder_use(simulator, simulator.host(order.node), key, simulated_use(folder))
    return result


def simulated_use(folder: Path) -> FolderUse:
    """Measure a folder by the lengths of its files, which no file system can make differ."""
    statuses = [path.lstat() for path in folder.rglob("*")]
    blocks = sum(-(-each.st_size // BLOCK_BYTES) for each in statuses if S_ISREG(each.st_mode))
    return FolderUse(len(statuses), blocks * BLOCK_BYTES)
