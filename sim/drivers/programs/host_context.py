"""Builds the `DaemonContext` with which a daemon's code runs on a simulated host."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from meshd.daemon.access.owners import Owners
from meshd.daemon.api.schema import Problem
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Driver
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.lattice_searches import LatticeSearches
from meshd.daemon.node_names import NodeNames
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import RestoreFailures
from meshd.host.adapters.clock import MissionClock
from meshd.host.config import Config
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.types import Instant
from sim.drivers.programs.modelled_servers import ModelledServers
from sim.drivers.programs.modelled_worker import open_modelled_worker
from sim.engine.host import Host
from sim.engine.identity import verifier_of
from sim.engine.random_streams import random_stream
from sim.world import World

LONG_POLL_S = 86_400.0
"""Maximum duration of a long poll, so that idle listeners cost almost no CPU time."""


class HostContexts:
    """Creates the contexts of a world's hosts, and holds the parts that they share."""

    def __init__(self, world: World, plan_source: PlanSource | None, sandbox: Sandbox) -> None:
        self.servers = ModelledServers(world)
        self._world = world
        self._plan_source = plan_source
        self._sandbox = sandbox
        self._verifier = verifier_of(world.options.signatures)
        lattice = world.options.lattice
        self._lattice = None if lattice is None else LatticeSearches(lattice)

    def create(self, host: Host, home: Path, driver: Driver) -> DaemonContext:
        """Return a context that is valid until a running host crashes."""
        world = self._world

        def local_time() -> Instant:
            return host.local_time(world.now)

        failures = RestoreFailures(driver)
        owners = Owners(home, failures)
        owners.restore()
        return DaemonContext(
            home=home,
            config=_config_of(host),
            me=host.id,
            site=host.config.site,
            started_at=local_time(),
            clock=MissionClock(0, 1.0, 0, time_ns=local_time, monotonic_ns=local_time),
            plan_source=self._plan_source,
            node=driver.node,
            driver=driver,
            names=NodeNames(host.id, driver.node.router, driver.node.cluster),
            listeners=_FixedAddresses((host.address,)),
            restore_failures=failures,
            owners=owners,
            blobs=host.blobs,
            check_space=lambda size: None,  # For a scenario's own work, only blobs fill a disk.
            recorder=None,
            verifier=self._verifier,
            light_delay="carried",
            laboratory=self._laboratory_of(host),
            sandbox=self._sandbox,
            stop=partial(world.call_after, 0, world.kill, host.name),
            lattice=self._lattice,
            random_bits=random_stream(world.seed, host.name, "ids", host.incarnation).getrandbits,
        )

    def _laboratory_of(self, host: Host) -> Laboratory:
        rng = random_stream(self._world.seed, host.name, "applications", host.incarnation)
        laboratory = Laboratory()
        laboratory.random_id = partial(rng.getrandbits, 62)
        laboratory.open_model_worker = partial(open_modelled_worker, host)
        laboratory.open_server = partial(self.servers.open, host)
        laboratory.long_poll_max_s = LONG_POLL_S
        return laboratory


@dataclass(frozen=True, slots=True)
class _FixedAddresses:
    """The `AddressPort` of a host whose addresses never change or fail."""

    announced: tuple[str, ...]
    problems: tuple[Problem, ...] = ()


def _config_of(host: Host) -> Config:
    """Return the settings of a daemon that would accept the same work as a host."""
    work = host.config.work
    return Config(
        name=host.name,
        slots=work.slots,
        accept_jobs="yes" if work.remote else "no",
        allow_command="command" in work.kinds,
        transfer_memory_mb=host.config.transfer_memory_mb,
    )
