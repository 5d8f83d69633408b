"""Applies the fault actions of a scenario's timeline to a simulated mesh, and reverts them."""

from collections.abc import Callable
from typing import Any

import protocols
from meshd.base.units import parse_offset
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import SendFrame
from meshd.network.forwarding.failure_detector import HEARTBEAT_NS
from meshd.node.merged_revocations import merge_revocations
from meshd.node.restore import declare_restored
from meshd.orbits.sky import parse_duration
from protocols.link import Heartbeat
from protocols.types import SECOND, Cid, Instant
from sim.engine.host import EventBacklog, Host, SkewedClock
from sim.engine.identity import CertificateAuthorities
from sim.engine.links import LinkLayer
from sim.engine.medium import Medium
from sim.engine.processor import SharedProcessor
from sim.engine.random_streams import random_bits, random_stream
from sim.engine.repeated_bytes import RepeatedBytes
from sim.engine.simulator import Simulator
from sim.faults.byzantine import Liar
from sim.faults.damage import intact_blobs
from sim.faults.impairments import change_impairments
from sim.outcomes.recorder import OutcomeRecorder, packets_held_on
from sim.scenario.actions import (
    Action,
    Backup,
    Behave,
    BlobKind,
    Calm,
    ClearDisk,
    Cut,
    Disturb,
    FailCommit,
    FailGpu,
    Falsify,
    FillDisk,
    FlipBit,
    Mend,
    NodeSelector,
    Pause,
    Reboot,
    Relieve,
    RepairGpus,
    RestoreBackup,
    Resume,
    Rollback,
    ShareCpu,
    Skew,
    Slow,
    Starve,
    Swallow,
    Tell,
)
from sim.scenario.node_selection import as_names


class FaultInjector:
    """Injects link, clock, disk, kernel, GPU and Byzantine faults into one simulator."""

    def __init__(
        self,
        simulator: Simulator,
        medium: Medium,
        links: LinkLayer,
        recorder: OutcomeRecorder,
        authorities: CertificateAuthorities,
    ) -> None:
        self._simulator = simulator
        self._medium = medium
        self._links = links
        self._recorder = recorder
        self.has_intolerable_clocks = False
        self._saved_blobs: dict[str, list[bytes | RepeatedBytes]] = {}
        """The blobs in the latest backup of each host."""
        self.damaged: list[tuple[Instant, str, Cid]] = []
        """The time, the name of the host and the blob of each flipped bit so far."""
        liar = Liar(simulator, links, authorities)
        self.table: dict[type, Callable[[Any], None]] = {
            Cut: self._cut,
            Mend: lambda action: medium.partitions.mend(*self._ends(action.between)),
            Disturb: self._change_impairments,
            Calm: self._change_impairments,
            Pause: lambda action: self._each(action, self._pause),
            Slow: self._slow,
            ShareCpu: self._share_cpu,
            Resume: lambda action: self._each(action, self._resume),
            Skew: lambda action: self._each(action, lambda host: self._skew(host, action)),
            Reboot: lambda action: self._each(action, lambda host: self._reboot(host, action)),
            FlipBit: self._flip_bits,
            FailCommit: lambda action: self._each(action, _fail_next_commit),
            FillDisk: lambda action: self._each(action, lambda host: self._fill(host, action)),
            ClearDisk: lambda action: self._each(action, _clear_disk),
            Starve: lambda action: self._each(action, lambda host: self._starve(host, action)),
            Relieve: lambda action: self._each(action, lambda host: host.kernel.lacking.clear()),
            FailGpu: lambda action: self._each(action, lambda host: _fail_gpu(host, action)),
            RepairGpus: lambda action: self._each(action, _repair_gpus),
            Backup: lambda action: self._each(action, self._back_up),
            RestoreBackup: lambda action: self._each(action, self._restore_backup),
            Rollback: lambda action: self._each(action, self._roll_back),
            Swallow: lambda action: self._each(action, _swallow),
            Falsify: self._falsify,
            Behave: lambda action: self._each(action, _behave),
            Tell: lambda action: self._each(action, lambda host: liar.send(host, action.lie)),
        }
        """The handler of each action type that the injector can perform."""

    def lack_of_target(self, action: Action) -> str:
        """Say why a `flip-bit`, `fail-gpu` or `tell` has nothing to act on, or else return ""."""
        if not isinstance(action, FlipBit | FailGpu | Tell):
            return ""
        # Unlike `_hosts`, this wakes no dormant satellite.
        hosts = [self._simulator.hosts[name] for name in as_names(action.nodes)]
        if isinstance(action, FailGpu):
            has_gpu = any(action.gpu < len(host.config.work.gpus) for host in hosts)
            return "" if has_gpu else f"its nodes have no GPU {action.gpu}, counted from 0"
        if any(host.is_dormant for host in hosts):
            return ""
        if isinstance(action, FlipBit):
            has_blob = any(intact_blobs(host, action.blob, action.name) for host in hosts)
            return "" if has_blob else "it found no intact blob that `blob` and `name` select"
        peers = (peer for host in hosts if host.node for peer in host.node.neighbours.view())
        return "" if any(peer.ready for peer in peers) else "its nodes had no neighbour"

    def _hosts(self, nodes: NodeSelector) -> list[Host]:
        return [self._simulator.host(name) for name in as_names(nodes)]

    def _each(self, action: Any, do: Callable[[Host], None]) -> None:
        for host in self._hosts(action.nodes):
            do(host)

    def _ends(self, names: tuple[str, ...]) -> tuple[int, int]:
        a, b = (self._simulator.host(name).index for name in names)
        return a, b

    # --- links ----------------------------------------------------------------------------------

    def _cut(self, action: Cut) -> None:
        self._medium.partitions.cut(*self._ends(action.between), one_way=action.one_way)
        self._links.reachability_changed()

    def _change_impairments(self, action: Disturb | Calm) -> None:
        change_impairments(self._medium, action, lambda name: self._simulator.host(name).index)

    # --- slowdowns, pauses and clocks -----------------------------------------------------------

    def _slow(self, action: Slow) -> None:
        for host in self._hosts(action.nodes):
            host.speed_factor = action.speed
            host.lag_ns = parse_duration(action.lag)
            self._simulator.hold_events(host, EventBacklog(host.lag_ns))

    def _share_cpu(self, action: ShareCpu) -> None:
        processor = SharedProcessor(self._simulator, parse_duration(action.cost))
        for host in self._hosts(action.nodes):
            processor.attach(host)

    def _pause(self, host: Host) -> None:
        if host.backlog is None or not host.backlog.is_paused:
            self._simulator.hold_events(host, EventBacklog())
        if host.backlog is not None:
            host.is_paused = True
            self._links.host_paused(host)

    def _resume(self, host: Host) -> None:
        host.speed_factor = 1.0
        host.lag_ns = 0
        host.is_paused = False
        self._simulator.release_events(host)

    def _skew(self, host: Host, action: Skew) -> None:
        simulator = self._simulator
        shown = host.local_time(simulator.now)
        offset = host.clock_error_ns + parse_offset(action.by)
        back_ns = shown - simulator.now - offset
        simulator.sometimes("a node's clock ran at half speed after a step back", back_ns > 0)
        clock = simulator.set_clock(host, offset, round(action.drift_ppm))
        self._judge_clocks(host, clock)
        if not host.config.beat_ns and back_ns:
            self._show_clock(host, clock)

    def _reboot(self, host: Host, action: Reboot) -> None:
        """Crash a node, set its clock, and start it later. A node that is down stays down."""
        simulator = self._simulator
        was_running = host.node is not None
        simulator.kill(host.name)
        clock = simulator.set_clock(host, host.clock_error_ns + parse_offset(action.by))
        self._judge_clocks(host, clock)
        if was_running:
            down_ns = parse_duration(action.down)
            simulator.call_after(down_ns, simulator.restart_stopped, host, host.incarnation)

    def _judge_clocks(self, host: Host, clock: SkewedClock) -> None:
        """Waive what needs tolerable clocks, if a clock that was just set leaves the tolerance.

        The true time counts as one of the clocks, and so does the time that a clock was set to. A
        drifting clock is judged again every second.
        """
        simulator = self._simulator
        now = simulator.now
        clocks = [each.clock for each in simulator.hosts.values() if each.clock is not None]
        times = [now, *(at for each in clocks for at in (each.read(now), each.target(now)))]
        if max(times) - min(times) > CLOCK_TOLERANCE_NS:
            self.waive_clocks()
        elif clock.drift_ppm and host.clock is not None and host.clock.drift_ppm == clock.drift_ppm:
            simulator.schedule(now + SECOND, self._judge_clocks, (host, clock))

    def waive_clocks(self) -> None:
        """Record, for all present and later hosts, that clocks have been too far apart."""
        self._simulator.sometimes("clocks were further apart than is tolerated")
        self.has_intolerable_clocks = True
        for host in self._simulator.hosts.values():
            host.waived.add("clock")

    def _show_clock(self, host: Host, clock: SkewedClock) -> None:
        """Send the heartbeats, otherwise only modelled, by which neighbours learn of a clock step.

        Each end of a link probes the other, until a clock that was set back has caught up.
        """
        simulator = self._simulator
        now = simulator.now
        if host.clock is not clock:
            return
        for link in list(host.links.values()):
            for end in self._links.hosts_at(link):
                views = end.node.neighbours.view() if end.node and end.backlog is None else ()
                if any(each.link == link.id and each.ready for each in views):
                    probe = protocols.LINK.encode(Heartbeat(end.local_time(now)))
                    self._links.send(end, SendFrame(link.id, probe))
        if clock.read(now) > clock.target(now):
            simulator.schedule(now + HEARTBEAT_NS, self._show_clock, (host, clock))

    # --- disks and results ----------------------------------------------------------------------

    def _fill(self, host: Host, action: FillDisk) -> None:
        host.waived.add("disk")
        if action.how in ("blobs", "full"):
            host.blobs.full = True
            host.disk.programs.is_taken = True
        if action.how != "blobs":
            self._simulator.sick_disk(host).add(action.how)

    def _starve(self, host: Host, action: Starve) -> None:
        host.kernel.lacking.add(action.of)
        self._simulator.on_starved(host)

    def _flip_bits(self, action: FlipBit) -> None:
        for host in self._hosts(action.nodes):
            self.flip_bit(host, action.blob, action.name)

    def flip_bit(self, host: Host, kind: BlobKind = "any", pattern: str = "**") -> Cid | None:
        """Damage one of a host's blobs, which the seed chooses, as the action `flip-bit` does.

        Returns:
            The blob, or None if the host has no intact blob of that kind.
        """
        cids = intact_blobs(host, kind, pattern)
        if not cids:
            return None
        rng = random_stream(self._simulator.seed, "flip-bit", host.name, len(self.damaged))
        cid = rng.choice(cids)
        self.damage(host, cid)
        return cid

    def damage(self, host: Host, cid: Cid) -> None:
        """Flip a bit of a blob that a host stores. Its node learns of that when it is used.

        The second copy of a small blob is damaged too, so the store cannot repair it by itself.
        """
        bit = random_bits(self._simulator.seed, "bit", host.name, len(self.damaged))
        host.blobs.flip(cid, bit)
        self.damaged.append((self._simulator.now, host.name, cid))

    def _back_up(self, host: Host) -> None:
        host.disk.back_up()
        self._saved_blobs[host.name] = host.blobs.pinned_contents()

    def _restore_backup(self, host: Host) -> None:
        """Crash a node, and give it the disk that `meshd restore` makes of its last backup."""
        simulator = self._simulator
        if host.name in simulator.destroyed:
            return
        if host.node is not None:
            simulator.kill(host.name)
        revocations = merge_revocations([*host.disk.backup.items(), *host.rows.items()])
        backup = {**host.disk.backup, **revocations}
        changes = declare_restored(backup, host.local_time(simulator.now), host.id).changes
        rows = {key: value for key, value in {**backup, **changes}.items() if value is not None}
        forgotten = set(packets_held_on(host.rows)).difference(packets_held_on(rows))
        self._recorder.on_node_killed(forgotten, simulator.now)
        simulator.replace_rows(host, rows, is_declared=True)
        host.blobs.replace_contents(self._saved_blobs.get(host.name, []))
        simulator.sometimes("a node was restored from a backup, and knew it")

    def _roll_back(self, host: Host) -> None:
        """Crash a node and replace its database with the last backup, or with an empty one."""
        if host.name in self._simulator.destroyed:
            return
        if host.node is not None:
            self._simulator.kill(host.name)
        forgotten = set(packets_held_on(host.rows)).difference(packets_held_on(host.disk.backup))
        self._recorder.on_node_killed(forgotten, self._simulator.now)
        self._simulator.replace_rows(host, host.disk.backup)
        self._simulator.sometimes("a node came back on an old copy of its database")

    def _falsify(self, action: Falsify) -> None:
        for host in self._hosts(action.nodes):
            host.result_corruption = "together" if action.together else host.name

    # --- recovery ---------------------------------------------------------------------------------

    def recover(self) -> None:
        """End all faults, and restart every node that was started before and is now down."""
        simulator = self._simulator
        self._medium.partitions.clear()
        self._medium.impairments.clear()
        for host in simulator.hosts.values():
            host.disk.failing = False
            _clear_disk(host)
            host.kernel.lacking.clear()
            _repair_gpus(host)
            _behave(host)
            self._resume(host)
            if host.clock is not None:
                self._skew(host, Skew(nodes=(), by="0s"))
            if host.node is None and host.incarnation:
                simulator.start(host.name)


def _fail_next_commit(host: Host) -> None:
    host.disk.failing = True


def _clear_disk(host: Host) -> None:
    host.blobs.full = False
    host.disk.programs.clear()
    if host.disk.sickness:
        host.disk.sickness.is_on_reserve = False
        host.disk.sickness.remove("full", "locked", "hangs")


def _fail_gpu(host: Host, action: FailGpu) -> None:
    if host.gpus and action.gpu < len(host.gpus.sizes_mb):
        host.gpus.fail(action.gpu, action.how)


def _repair_gpus(host: Host) -> None:
    if host.gpus:
        host.gpus.repair()


def _swallow(host: Host) -> None:
    host.is_black_hole = True


def _behave(host: Host) -> None:
    host.is_black_hole = False
    host.result_corruption = ""
