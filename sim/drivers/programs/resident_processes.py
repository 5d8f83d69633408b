"""Performs a simulated node's effects for the resident programs that clients have started."""

import os
import pickle
import shutil
from collections import Counter
from contextlib import ExitStack
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, NoReturn

from meshd.apps.executor.environment import CallerEnvironment
from meshd.apps.executor.inheritance import Inheritance
from meshd.base.resident_variables import FOLDER_VARIABLE
from meshd.base.shard_node import NODE_VARIABLE
from meshd.base.waits import Backoff
from meshd.client import function_job
from meshd.core import (
    DeleteResidentFolder,
    EndResident,
    ResidentEnded,
    ResidentLogged,
    ResidentStarted,
    RunResident,
)
from meshd.daemon.access.programs import ProgramIdentity
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.child.shard_blobs import ShardBlobs
from meshd.host.workers.sandbox.opened import DaemonFiles
from protocols.errors import MeshError
from protocols.jobspec import STOP_GRACE_S
from protocols.types import MINUTE, SECOND
from sim.drivers.programs.application_world import WorldApplications, discarding_writes
from sim.drivers.programs.beside_commands import simulated_use
from sim.drivers.programs.client_bridge import SimulatedMachine
from sim.drivers.programs.interrupts import CANCELLATIONS_MAX
from sim.drivers.programs.process_state import FreshProcess, close_log_files
from sim.drivers.programs.program_run import NodeProgram
from sim.drivers.programs.real_shards import normalised
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.resident_run import (
    EXIT_HANDLERS,
    ResidentOutput,
    ResidentRun,
    resident_run,
)
from sim.drivers.programs.resident_sandbox import ResidentSandbox
from sim.drivers.programs.sent_modules import RequiredLibraries
from sim.drivers.programs.standard_library import changes_for
from sim.drivers.programs.wait_hooks import WAIT_HOOKS
from sim.engine.host import Host
from sim.engine.modelled_residents import (
    FolderWatch,
    ResidentEffect,
    harm_resident,
    lend_gpus,
    set_folder_use,
)
from sim.engine.random_streams import random_stream
from sim.scenario.errors import Unsupported

MEASURE_BACKOFF = Backoff(SECOND, MINUTE)
"""Simulated time between two measurements of a function's folder, which grows as it runs."""


class ResidentProcesses:
    """The resident functions on all hosts of one world."""

    def __init__(self, shared: WorldApplications) -> None:
        self._shared = shared
        self._running: dict[tuple[str, str], _Process] = {}
        self._starts: Counter[str] = Counter()
        self._required = lru_cache(maxsize=1)(RequiredLibraries)

    def perform(self, host: Host, incarnation: int, effect: ResidentEffect) -> None:
        """Perform an effect, unless its node has crashed since or the simulation is closing."""
        if host.incarnation != incarnation or self._shared.spawned.is_cancelled:
            return
        match effect:
            case RunResident():
                key = (host.name, effect.run)
                self._starts[host.name] += 1
                number = self._starts[host.name]
                required = self._required(frozenset(self._shared.requirements))
                self._running[key] = _Process(self._shared, host, effect, number, required)
                self._running[key].cleanup.callback(self._running.pop, key, None)
                self._running[key].start()
            case EndResident(run) if (host.name, run) in self._running:
                self._running[host.name, run].stop()
            case DeleteResidentFolder(key) if host.running.scheduler.runner.beside.is_using(key):
                self._shared.world.call_after(SECOND, self.perform, host, incarnation, effect)
            case DeleteResidentFolder(key):
                shutil.rmtree(self._shared.program_data_of(host) / key, ignore_errors=True)
                set_folder_use(self._shared.world, host, key, None)

    def on_starved(self, host: Host) -> None:
        """Kill the functions of a host that has run out of memory."""
        for (name, _), process in list(self._running.items()):
            if name == host.name:
                process.harm()


class _Process:
    """The stand-in for one process of a resident program, with its files and its node's events."""

    def __init__(
        self,
        shared: WorldApplications,
        host: Host,
        order: RunResident,
        number: int,
        required: RequiredLibraries,
    ) -> None:
        self.cleanup = ExitStack()
        """The callbacks for the end of the process."""
        self._shared = shared
        self._host = host
        self._incarnation = host.incarnation
        self._order = order
        self._required = required
        self._has_ended = False
        self._watch = FolderWatch(shared.world, host, order)
        self._failure: tuple[str, str] | None = None
        """The message and the code with which its quota, the kernel or a GPU has ended it."""
        self._files = RunFolder(shared.folder / f"{host.index}.run-{number}")
        self._folder = shared.program_data_of(host) / order.program
        program = NodeProgram(
            node=host.name,
            title=f"{order.name} v{order.version}",
            function=_refuse_outside_run,
            style="trio",
            seeds=random_stream(shared.world.seed, host.name, "resident", number),
            log=shared.world.recorder.program_log,
            on_result=lambda result: None,
            on_error=partial(shared.on_program_error, order.name, host.name),
            on_warning=shared.world.recorder.warn,
            code_folder=str(self._files.work),
        )
        machine = SimulatedMachine(shared, host, _refuse_outside_run)
        machine.dedicate(ProgramIdentity.of(order), self._folder, program.seeds)
        function = order.settings.function
        self._run = ResidentRun(program, shared.loop, host, machine, function, self._on_text)
        if (sandbox := shared.real_shards.sandbox).level != "off":
            self._run.sandbox = ResidentSandbox(sandbox, self._files.work, self._folder)
            self._run.sandbox.is_offline |= order.shard.options.network == "none"

    def start(self) -> None:
        self._shared.attend(self._host)
        self._shared.release_descriptors(self._host)
        changes = changes_for(self._run.program)
        self._shared.replacements.use(WAIT_HOOKS, _STABLE_JOBS, EXIT_HANDLERS, *changes)
        try:
            self._prepare_files()
        except (OSError, MeshError) as error:
            self._run.error = f"its files cannot be prepared: {error}"
            self._on_ended()
            return
        if self._host.kernel.lacking:
            self._failure = harm_resident(self._host)
        if self._failure or self._is_over_quota():
            self._on_ended()
            return
        variables = self._order.shard.options.env | {
            NODE_VARIABLE: self._host.name,
            FOLDER_VARIABLE: str(self._folder),
        }
        process = FreshProcess(self._files.work, variables, ResidentOutput, self._required)
        self._run.process = process
        self.cleanup.callback(process.close)
        self._post(ResidentStarted(self._order.run, self._watch.account))
        self._shared.spawned.start(self._run, self._on_ended)
        self._shared.world.call_after(MEASURE_BACKOFF.delay_ns(0), self._measure, 1)
        lend_gpus(self._host, self._order, self._end_for_gpu)

    def stop(self) -> None:
        self._shared.loop.wake()
        self._run.stop_requested.set()
        reason = f"killed {STOP_GRACE_S} s after it was asked to stop"
        self._shared.world.call_after(STOP_GRACE_S * SECOND, self._kill, reason)

    def harm(self) -> None:
        if self._is_current:
            self._failure = self._failure or harm_resident(self._host)
            self._kill("the kernel has killed it")

    def _end_for_gpu(self, message: str, code: str) -> None:
        self._failure = self._failure or (message, code)
        self._shared.world.call_after(0, self._kill, message)

    def _prepare_files(self) -> None:
        self.cleanup.callback(shutil.rmtree, self._files.folder, ignore_errors=True)
        self.cleanup.callback(close_log_files, self._files.folder)
        self._folder.mkdir(parents=True, exist_ok=True)
        shard = self._order.shard
        store = self._host.blobs
        contents = {cid: store.piece(cid, 0, store.size(cid) or 0)[:] for cid in shard.cids}
        with discarding_writes(self._folder):  # The garbage of an earlier run may hold file locks.
            self._files.prepare(shard, ShardBlobs({}, shard.options.parts, DaemonFiles(), contents))

    @property
    def _is_current(self) -> bool:
        """Whether the node that has started the process still runs, in an open simulation."""
        return self._host.incarnation == self._incarnation and not self._shared.spawned.is_cancelled

    def _is_over_quota(self) -> bool:
        self._failure = self._failure or self._watch.check(simulated_use(self._folder))
        return self._failure is not None

    def _measure(self, count: int) -> None:
        if self._has_ended or not self._is_current:
            return
        if self._is_over_quota():
            self._kill("its files take too much space")
        else:
            self._shared.world.call_after(MEASURE_BACKOFF.delay_ns(count), self._measure, count + 1)

    def _kill(self, reason: str) -> None:
        if self._has_ended:
            return
        self._shared.loop.wake()
        self._run.error = reason
        with discarding_writes(self._folder):
            for _ in range(CANCELLATIONS_MAX):  # Its cleanup may raise new shields.
                if not self._has_ended:
                    self._run.crash(self._run.error)
                    self._shared.loop.run_until_idle()

    def _on_text(self, text: str) -> None:
        self._post(ResidentLogged(self._order.run, normalised(text, str(self._shared.folder))))

    def _on_ended(self) -> None:
        self._has_ended = True
        self.cleanup.close()
        error = normalised(self._run.error, str(self._shared.folder))
        if self._is_current:
            self._is_over_quota()  # A limit takes precedence over the failure that it has caused.
            if self._host.gpus:
                self._host.gpus.take_back(self._order.run)
        message, code = self._failure or (error, "")
        self._post(ResidentEnded(self._order.run, message, code))

    def _post(self, event: ResidentStarted | ResidentLogged | ResidentEnded) -> None:
        if self._is_current:
            self._shared.world.post(self._host, event)


def _refuse_outside_run(_: object) -> NoReturn:
    raise Unsupported("only a resident program itself may use its client: use `mesh.client`")


def _install_stable_jobs(changes: Replacements) -> None:
    changes.replace(function_job, "_pickle", _without_code_folder, resident_run)
    changes.replace(function_job, "_modules_of", _without_code_folder, resident_run)
    # The variables and the seed that the test has set are not those of the program's process.
    changes.replace(Inheritance, "warn_of_what_stays", lambda *_: None, resident_run)
    changes.replace(CallerEnvironment, "survey", lambda *_: ({}, (), (), ()), resident_run)
    changes.replace(CallerEnvironment, "has_set_zone", lambda *_: False, resident_run)


def _without_code_folder(run: ResidentRun, real: Any, *arguments: Any) -> Any:
    """Mask the random part of a path in a result. Pickles stay valid, since its length is kept."""
    folder = Path(run.program.code_folder)
    temporary = os.fsencode(folder.parents[1])
    path = os.fsencode(folder)
    masked = b"/".ljust(len(temporary), b"_") + path.removeprefix(temporary)
    return pickle.loads(pickle.dumps(real(*arguments)).replace(path, masked))


_STABLE_JOBS = Replacements(_install_stable_jobs)
"""The changes that keep the test's process out of a program's jobs, so that a seed repeats them."""
