"""The packet process, which creates the sites, forks the supervisor and then only moves packets.

It stays outside the programs' PID namespace, so they cannot signal it. It starts no programs and
answers no DNS queries, because either would make packets late. Its two arguments are descriptors of
sockets that lead to the command: its own, and the supervisor's.
"""

import os
import resource
import signal
import socket
import sys
import time
import traceback
from contextlib import suppress
from pathlib import Path

from protocols.types import SECOND
from sim.emulator.addresses import packed_address
from sim.emulator.loop import PacketLoop
from sim.emulator.names import hosts_file
from sim.emulator.namespaces import become_init, leave_host
from sim.emulator.process_messages import (
    BeginEmulation,
    FormerPaths,
    LoopEnded,
    LoopSampled,
    MessageChannel,
    RoutesAhead,
    RoutesWanted,
    SetUp,
    SetUpFailed,
    SitesReady,
    StopEmulation,
)
from sim.emulator.programs_supervisor import ProgramSupervisor
from sim.emulator.sites import FILES_PER_SITE, OpenSite, open_site
from sim.emulator.support import explain

_PROGRAM_NICENESS = 10
"""The niceness of the programs, so that a busy one does not delay packets or their routes."""

_SUPERVISOR_EXIT_S = 2.0
"""Time that the supervisor gets to restore the terminal and exit, before it is killed."""


def main() -> None:
    """Run one emulation, as the command on the other end of the sockets directs."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Programs would inherit an ignored signal.
    packets, programs = (MessageChannel(socket.socket(fileno=int(each))) for each in sys.argv[1:])
    plan = packets.next_message()
    if not isinstance(plan, SetUp):
        return
    files, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    files = min(files + FILES_PER_SITE * len(plan.programs), files_max)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files_max))
    with suppress(OSError):  # Real-time priority needs root, or a limit from `ulimit -r`.
        os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    try:
        leave_host()
        # The pair comes before the sites, so closing an end frees a descriptor below 1024, as the
        # loop's `select` needs.
        queries, relay = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        sites = {
            site: open_site(packed_address(site, 4), packed_address(site, 16))
            for site in plan.names
        }
        supervisor = os.fork()
    except OSError as error:
        programs.send(SetUpFailed(explain(error)))
        return
    if not supervisor:
        packets.socket.close()
        _become_supervisor(plan, sites, programs, relay)
    programs.socket.close()
    relay.close()
    try:
        if isinstance(start := packets.next_message(), BeginEmulation):
            _move_packets(plan, sites, packets, queries, start.origin_ns)
    finally:
        _reap(supervisor)


def _become_supervisor(
    plan: SetUp, sites: dict[int, OpenSite], channel: MessageChannel, relay: socket.socket
) -> None:
    """Run the programs in this forked child, and exit, which kills whatever they left running."""
    try:
        os.nice(_PROGRAM_NICENESS)
        become_init(hosts_file(plan.names))
        channel.send(SitesReady())
        if isinstance(start := channel.next_message(), BeginEmulation):
            ProgramSupervisor(plan, sites, channel, relay, start.origin_ns).run()
    except OSError as error:
        channel.send(SetUpFailed(explain(error)))
    finally:
        if sys.exception():
            traceback.print_exc()
        os._exit(0)


def _move_packets(
    plan: SetUp,
    sites: dict[int, OpenSite],
    channel: MessageChannel,
    queries: socket.socket,
    origin_ns: int,
) -> None:
    loop: PacketLoop = PacketLoop(
        plan.settings,
        origin_ns,
        lambda source, target: channel.send(RoutesWanted((source, target), loop.now())),
        lambda source, target: channel.send(RoutesWanted((source, target), None)),
        lambda samples: channel.send(LoopSampled(samples)),
    )

    def on_messages() -> None:
        for message in channel.receive():
            match message:
                case RoutesAhead(routes):
                    loop.add_routes(routes)
                case StopEmulation():
                    loop.stop()
        if not channel.is_open:
            loop.stop()

    def report_former_paths() -> None:
        now = loop.now()
        channel.send(FormerPaths(now, loop.former_paths(now)))
        loop.call_at(now + SECOND, report_former_paths)

    for index, site in sites.items():
        pcap = Path(os.fsdecode(plan.pcaps[index])) if index in plan.pcaps else None
        loop.attach(index, site.device, site.statistics, pcap)
    loop.attach_name_server(queries)
    loop.watch(channel.socket.fileno(), on_messages)
    loop.call_at(SECOND, report_former_paths)
    loop.run()
    channel.send(LoopEnded(loop.close()))
    channel.drain()


def _reap(supervisor: int) -> None:
    """Wait until the supervisor has ended, and with it every process of its PID namespace."""
    deadline = time.monotonic() + _SUPERVISOR_EXIT_S
    while not os.waitpid(supervisor, os.WNOHANG)[0]:
        if time.monotonic() > deadline:
            os.kill(supervisor, signal.SIGKILL)
        time.sleep(0.005)


if __name__ == "__main__":
    main()
