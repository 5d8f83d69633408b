"""Hosts: a real mesh across network namespaces, under faults, judged by its clients' history.

Five daemons form a ring, and a sixth joins late. The seed chooses the partitions, the SIGKILLs and
the host whose disk is destroyed. With an odd seed that host returns with its key and an empty disk,
and with an even seed it is lost for good. The checker is the swarm's, `sim.history.checker`.

Partitions last up to 50 s. Meanwhile, clients use letters, jobs, tunnels and served models. No two
jobs or models share a name. The default is 30 minutes, and recovery and the final reads take up to
about six more.

The seed chooses the faults and requests, but real timing differs between runs. The trial fails on a
broken promise, an unexplained error or crash, or too few faults or successes. It then keeps the
daemons' homes and logs, and `history.jsonl` for `meshsim history`.
"""

import os
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

import psutil

from protocols.errors import MeshError
from sim.history.checker import check_history
from sim.history.entries import (
    ConfirmLetter,
    Entry,
    InjectFault,
    ReadJob,
    UseModel,
    WriteStream,
    to_json_lines,
)
from sim.history.operations import Operations
from tests.cli.conftest import up
from tests.cli.forks import NETWORK
from tests.namespaces.network import Network
from tests.patience import HUNG_S, until
from tests.soak.host_clients import EXPOSED_PORT, FORWARDED_PORT, REFUSALS, Clients

FOUNDERS = 5
"""Number of hosts in the first ring. The late joiner is the host with this number."""

WITHIN_S = 90.0
"""Idle time within which daemons must link or end, as `tests.patience` counts it."""

RECOVERY_S = 300.0
"""Maximum wait for a quiet mesh before the final reads. A lost sink is replaced after 120 s."""

FAULTS = ("short-partition", "long-partition", "crash", "join", "lost disk")
"""The faults of which a trial needs at least one each."""

PER_MINUTE_MIN = {
    "jobs completed": 2.0,
    "letters confirmed": 20.0,
    "streams completed": 0.5,
    "model answers": 0.5,
}
"""The least work for which a verdict means something, far below that of a usual run."""

EXPECTED_CODES = (
    *REFUSALS,
    *("daemon-gone", "daemon-unreachable", "withdrawn", "outcome-unknown", "reset"),
    *("still-running", "still-completed"),
    "results-evicted",  # `check_history` demands the results of any sink that has kept its disk.
)
"""The errors that faults explain. A request for a job or letter must not fail with another."""


@dataclass(frozen=True)
class HostsReport:
    """The history of a trial, and what went wrong apart from it."""

    minutes: float
    history: list[Entry]
    problems: list[str]

    def counts(self) -> Counter[str]:
        """Count the faults, the work that succeeded, and the jobs by their final status."""
        operations = Operations.from_history(self.history)
        counts = Counter(fault.value.kind for fault in operations.all(InjectFault))
        counts["lost disk"] = counts["wipe"] + counts["destroy"]
        finals = [read.value for read in operations.ok(ReadJob) if read.final]
        latest = {read.job: read.status for read in sorted(finals, key=lambda read: read.attempt)}
        counts.update(f"jobs {status}" for status in latest.values())
        counts["letters confirmed"] = len(operations.ok(ConfirmLetter))
        counts["streams completed"] = len(operations.ok(WriteStream))
        counts["model answers"] = len(operations.ok(UseModel))
        return counts

    def summary(self) -> str:
        """Return the counts of faults, of work, and of operations by function and outcome."""
        counts = self.counts()
        ends = [entry for entry in self.history if entry.type != "invoke"]
        outcomes = Counter((str(entry.value.__struct_config__.tag), entry.type) for entry in ends)
        codes = Counter(entry.code for entry in ends if entry.code and not entry.final)
        work = sorted({*PER_MINUTE_MIN, *(name for name in counts if name.startswith("jobs "))})
        lines = [
            f"{len(ends):,} operations in {self.minutes:g} minutes",
            "faults: " + ", ".join(f"{counts[kind]} {kind}" for kind in FAULTS),
            "work: " + ", ".join(f"{counts[name]:,} {name}" for name in work),
            "errors: " + ", ".join(f"{number:,} {code}" for code, number in codes.most_common()),
        ]
        for function in sorted({function for function, _ in outcomes} - {"fault"}):
            each = (f"{outcomes[function, end]:6,} {end}" for end in ("ok", "fail", "unknown"))
            lines.append(f"{function:15}{' '.join(each)}")
        return "\n  ".join(lines)

    def broken(self) -> list[str]:
        """Return the broken promises, and the reasons why the trial shows too little."""
        counts = self.counts()
        least = dict.fromkeys(FAULTS, 1.0)
        least |= {name: rate * self.minutes for name, rate in PER_MINUTE_MIN.items()}
        surprises = {
            entry.code: entry.op
            for entry in self.history
            if entry.code not in ("", *EXPECTED_CODES)
            and "model" not in str(entry.value.__struct_config__.tag)
        }
        return [
            *map(str, check_history(self.history)),
            *self.problems,
            *(f"operation {op} had the unexpected error {code}" for code, op in surprises.items()),
            *(
                f"too little was done: {counts[name]} {name}, but at least {number:g} are needed"
                for name, number in least.items()
                if counts[name] < number
            ),
        ]


def hosts(seconds: float, seed: int, folder: Path) -> HostsReport:
    """Operate the mesh under faults, let it recover, and make the final reads.

    The homes of the daemons and `history.jsonl` are left in `folder`. However the trial ends, no
    process or namespace is left.
    """
    network = Network(FOUNDERS + 1)
    clients = Clients(network, folder, seed, seconds)
    with ExitStack() as stack:
        stack.callback(network.remove)
        stack.callback(network.kill_processes)
        try:
            network.make()
            nemesis = Nemesis(network, clients, seed, seconds)
            nemesis.found_mesh()
            with _running(network, clients) as check_clients:
                nemesis.run(check_clients)
            deadline = time.monotonic() + RECOVERY_S
            while not clients.is_quiet() and time.monotonic() < deadline:
                time.sleep(2.0)
            clients.final_reads()
            nemesis.check_daemons()
        finally:
            history = list(clients.log.entries)
            (folder / "history.jsonl").write_bytes(to_json_lines(history))
    logs = sorted(folder.glob("*/daemon.log*"))
    problems = [f"{log} has a traceback" for log in logs if b"Traceback" in log.read_bytes()]
    return HostsReport(seconds / 60, history, problems)


@contextmanager
def _running(network: Network, clients: Clients) -> Iterator[Callable[[], None]]:
    """Run the clients in threads, and yield a function that raises the error of any that failed."""
    futures: list[Future[None]] = []

    def check() -> None:
        for future in filter(Future.done, futures):
            future.result()

    with ExitStack() as stack:
        listeners = [stack.enter_context(network.tcp_socket(n)) for n in range(network.count)]
        for listener in listeners:
            listener.bind(("127.0.0.1", EXPOSED_PORT))
            listener.listen()
        tasks = [partial(clients.use_host, host) for host in range(network.count)]
        others = (clients.write_streams, clients.use_models)
        threads = stack.enter_context(ThreadPoolExecutor(len(tasks) + len(others) + 1))
        try:
            futures += map(threads.submit, (*tasks, *others))
            futures.append(threads.submit(clients.accept_streams, listeners))
            yield check
            clients.stop.set()
            hanging = wait(futures, HUNG_S / 2).not_done
            assert not hanging, f"{len(hanging)} clients hang; see the history's open operations"
        except BaseException:
            clients.stop.set()
            network.kill_processes()  # This ends the requests for which the threads wait.
            raise
    check()


class Nemesis:
    """Starts the daemons and injects faults, one episode at a time, like the nemesis of Jepsen."""

    def __init__(self, network: Network, clients: Clients, seed: int, seconds: float) -> None:
        self._network = network
        self._clients = clients
        self._rng = Random(seed)
        self._is_disk_replaced = seed % 2 == 1
        self._seconds = seconds
        self._daemons: dict[int, psutil.Process] = {}
        self._addresses: dict[int, str] = {}

    def found_mesh(self) -> None:
        """Start the first daemons, and link them in a ring."""
        for host in range(FOUNDERS):
            self._start(host)
        for host in range(FOUNDERS):
            self._connect(host, (host + 1) % FOUNDERS)
        self._clients.members += range(FOUNDERS)
        until(self._clients.is_quiet, WITHIN_S)
        for host in range(FOUNDERS):
            self._open_tunnel(host)

    def run(self, check_clients: Callable[[], None]) -> None:
        """Inject faults until the time is over and each kind has occurred. All are then healed."""
        began = time.monotonic()
        once = [(0.3, self._join), (0.55, self._destroy_disk)]
        usual = [self._short_partition, self._long_partition, self._crash, self._crash_apart]
        waiting = self._rng.sample(usual, len(usual))
        while (share := (time.monotonic() - began) / self._seconds) < 1 or once or waiting:
            time.sleep(self._rng.uniform(3.0, 10.0))
            check_clients()
            self.check_daemons()
            if once and share >= once[0][0]:
                once.pop(0)[1]()
            else:
                (waiting.pop() if waiting else self._rng.choice(usual))()

    def check_daemons(self) -> None:
        """Fail if a daemon has ended without being killed."""
        for host, daemon in self._daemons.items():
            assert not _has_ended(daemon), f"the daemon of h{host} has ended by itself"

    # --- episodes -------------------------------------------------------------------------------

    def _short_partition(self) -> None:
        """Part the hosts for less than the 2 s after which a silent link is closed."""
        with self._partition("short-partition"):
            time.sleep(self._rng.uniform(0.3, 1.5))

    def _long_partition(self) -> None:
        """Part the hosts until they are declared dead. After 30 s, guardians are replaced too."""
        with self._partition("long-partition"):
            time.sleep(self._rng.uniform(8.0, min(50.0, 8.0 + self._seconds / 6)))

    def _crash_apart(self) -> None:
        with self._partition("long-partition"):
            time.sleep(self._rng.uniform(4.0, 8.0))
            self._crash()

    def _crash(self) -> None:
        """Kill one or two daemons, and restart them at once or after they are declared dead."""
        victims = self._rng.sample(self._clients.members, self._rng.choice((1, 1, 2)))
        for host in victims:
            with self._fault(host, "crash"):
                self._kill(host)
        time.sleep(self._rng.choice((0.0, 3.0, 10.0)))
        for host in victims:
            with self._fault(host, "restart"):
                self._start(host)

    def _join(self) -> None:
        with self._fault(FOUNDERS, "join"):
            self._start(FOUNDERS)
            for peer in self._rng.sample(range(FOUNDERS), 2):
                self._connect(FOUNDERS, peer)
            self._open_tunnel(FOUNDERS)
            self._clients.members.append(FOUNDERS)

    def _destroy_disk(self) -> None:
        clients = self._clients
        host = self._rng.randrange(FOUNDERS)
        home = clients.home(host)
        clients.lost_disks.add(host)
        for member in clients.members:
            clients.read_guardians(member)
        with self._fault(host, "wipe" if self._is_disk_replaced else "destroy"):
            self._kill(host)
            old_home = home.rename(home.with_name(f"{home.name}-lost"))
        if not self._is_disk_replaced:
            clients.members.remove(host)
            return
        home.mkdir(mode=0o700)
        shutil.copy(old_home / "identity.key", home)
        time.sleep(self._rng.choice((0.0, 10.0)))
        self._start(host)
        self._connect(host, (host + 1) % FOUNDERS)
        self._open_tunnel(host)

    # --- steps ----------------------------------------------------------------------------------

    @contextmanager
    def _fault(self, host: int, kind: str) -> Iterator[None]:
        """Record a fault as an operation that lasts while the body injects it."""
        invoked = self._clients.log.invoke(f"h{host}", InjectFault(kind))
        yield
        self._clients.log.complete(invoked, "ok")

    @contextmanager
    def _partition(self, kind: str) -> Iterator[None]:
        away = self._rng.sample(self._clients.members, self._rng.randint(1, 3))
        self._clients.log.instant(",".join(f"h{host}" for host in away), InjectFault(kind))
        self._network.part(away)
        yield
        self._network.heal()
        self._clients.log.instant("", InjectFault("heal"))

    def _start(self, host: int) -> None:
        flags = ("--name", f"h{host}", "--listen", self._network.address(host), "--slots", "2")
        inside = {NETWORK: self._network.name(host)}
        home = self._clients.home(host)
        with self._clients.in_step[host]:
            facts = up(home, *flags, "--accept-jobs", "yes", "--allow-command", **inside)
        self._daemons[host] = psutil.Process(facts["pid"])
        self._clients.names[facts["id"]] = f"h{host}"
        self._addresses[host] = facts["addresses"][0]

    def _kill(self, host: int) -> None:
        daemon = self._daemons.pop(host)
        os.kill(daemon.pid, signal.SIGKILL)
        until(partial(_has_ended, daemon), WITHIN_S)

    def _connect(self, host: int, peer: int) -> None:
        self._post(host, "/v1/connect", address=self._addresses[peer])

    def _open_tunnel(self, host: int) -> None:
        """Let a host receive streams, and forward a port to a founder that is no ring neighbour."""
        self._post(host, "/v1/tunnels/exposed", targets=[str(EXPOSED_PORT)])
        forward = f"{FORWARDED_PORT}:h{(host + 2) % FOUNDERS}:{EXPOSED_PORT}"
        self._post(host, "/v1/tunnels/saved", forwards=[forward])

    def _post(self, host: int, path: str, **body: object) -> None:
        """Repeat a request until it succeeds, since the mesh may still recover from a fault."""

        def is_done() -> bool:
            with suppress(MeshError):
                self._clients.client(host).post(path, **body)
                return True
            return False

        until(is_done, WITHIN_S)


def _has_ended(daemon: psutil.Process) -> bool:
    try:
        return not daemon.is_running() or daemon.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
