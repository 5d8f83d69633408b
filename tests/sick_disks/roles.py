"""The roles that a node can hold when its disk fails.

Each function starts some work on a testbed, chooses the victim, and returns what is expected after
the fault. The same function runs on real daemons and on simulated nodes.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from meshd.client import Job, Limits, Mesh, MeshError, Placement
from meshd.scheduler.replication.sleep import IDLE_NS
from protocols.types import SECOND
from tests.patience import HUNG_S
from tests.sick_disks.testbeds import Links, Testbed

TRIANGLE: Links = ("ab", "av", "bv")
"""Three nodes that are all linked. The victim is v, unless the mesh chooses who has the role."""

DIAMOND: Links = ("av", "vb", "ac", "cb")
"""Two paths from a to b, each with one relay."""

SHARD_S = 3
"""The estimate of a shard, which is also its duration in the simulator."""

IDLE_S = IDLE_NS / SECOND + 5
"""Time without requests after which a service's Raft group has certainly gone to sleep."""

LARGE_OUTPUT = "yes $MESHD_WORKER_NODE | head -c 300000"
"""A command whose output is too large to travel in a report, so that its node must store it."""

LEDGER = "read sum _; for each; do sum=$((sum + each)); done; echo $((sum)) $MESHD_WORKER_NODE"
"""A service that adds up its requests, and answers with the sum and the node that ran the turn."""


@dataclass(frozen=True)
class Work:
    """What a mesh should achieve after the fault. Both conditions are polled."""

    is_done: Callable[[], object]
    """Whether the work has ended while the victim is sick or dead."""
    has_recovered: Callable[[], object]
    """Whether the victim does its part again, after its disk has been mended."""


class RefusedError(Exception):
    """A request at the victim has ended with an error that blames its disk."""


def gated_job(testbed: Testbed, on: str, then: str = "echo done", **keys) -> Job:
    """Return a job for these nodes whose shards are still running when the fault begins."""
    command = ["sh", "-c", f"{testbed.gate}; {then}"]
    defaults = {"guardians": 1, "estimate_s": SHARD_S, "limits": Limits(wall_s=HUNG_S)}
    return Job(command=command, placement=Placement(nodes=tuple(on)), **defaults | keys)


def is_completed(client: Mesh, job: str) -> bool:
    return client.job(job)["status"] == "completed"


def _submit_and_await_start(testbed: Testbed, at: str, on: str, **keys) -> str:
    """Submit a gated job, and return its id once a shard runs on each of the nodes `on`."""
    client = testbed[at]
    job = client.submit(gated_job(testbed, on, **keys), strict=keys.get("guardians", 1) > 1)

    def is_held_everywhere() -> bool:
        shards = client.job(job)["shard_list"]
        return {each["holder_name"] for each in shards if each["phase"] == "held"} == set(on)

    testbed.prepare(is_held_everywhere)
    testbed.sleep(1)  # A held shard has yet to start.
    return job


def start_ledger(client: Mesh, on: str, guardians: int, every_s: float = math.inf) -> None:
    """Start the service "ledger", whose turns run on these nodes."""
    job = Job(command=["sh", "-c", LEDGER, "ledger"], placement=Placement(nodes=tuple(on)))
    client.start_service("ledger", job, every_s=every_s, guardians=guardians)


def add_once(client: Mesh, amount: int) -> int:
    """Add to a guarded ledger, and return the sum. A repeated call adds nothing."""
    answer = client.ask_service("ledger", str(amount), id=f"add-{amount}", wait_s=10)
    return int(answer["text"].split()[0])


def _leader(testbed: Testbed, every_s: float, idle_s: float) -> Work:
    start_ledger(testbed["a"], "abv", guardians=3, every_s=every_s)
    testbed.prepare(lambda: add_once(testbed["a"], 100) == 100)
    testbed.victim = testbed["a"].service("ledger")["leader_name"]
    testbed.sleep(idle_s)
    follower = testbed[min(set(testbed.names) - {testbed.victim})]
    return Work(
        lambda: add_once(follower, 20) == 120, lambda: add_once(testbed[testbed.victim], 3) == 123
    )


def busy_leader(testbed: Testbed) -> Work:
    """The victim leads a service that takes a turn every second."""
    return _leader(testbed, every_s=1, idle_s=0)


def idle_leader(testbed: Testbed) -> Work:
    """The victim leads a service that has had nothing to do for a while."""
    return _leader(testbed, every_s=math.inf, idle_s=IDLE_S)


def coordinator(testbed: Testbed) -> Work:
    """The victim coordinates a job that has two more guardians."""
    job = _submit_and_await_start(testbed, "v", "b", shards=2, guardians=3, sink="a")
    return Work(lambda: is_completed(testbed["a"], job), lambda: is_completed(testbed["v"], job))


def guardian(testbed: Testbed) -> Work:
    """The victim guards a running job, and is a candidate for guarding the next."""
    a = testbed["a"]
    job = _submit_and_await_start(testbed, "a", "b", shards=2, guardians=3)
    next_job = cache(lambda: a.submit(gated_job(testbed, "b", guardians=3)))
    return Work(
        lambda: is_completed(a, job) and is_completed(a, next_job()),
        lambda: is_completed(testbed["v"], job),
    )


def holder(testbed: Testbed, **keys) -> Work:
    """The victim runs a shard of a job that another node can finish."""
    a = testbed["a"]
    job = _submit_and_await_start(testbed, "a", "bv", then=LARGE_OUTPUT, shards=4, **keys)
    job_for_victim = cache(lambda: a.submit(gated_job(testbed, "v")))
    return Work(lambda: is_completed(a, job), lambda: is_completed(a, job_for_victim()))


def publisher(testbed: Testbed) -> Work:
    """The victim runs a shard that publishes its output as a file."""
    return holder(testbed, publish="outputs")


def sink(testbed: Testbed) -> Work:
    """The victim is to store the results of a job."""
    job = _submit_and_await_start(testbed, "a", "b", shards=2, sink="v")
    return Work(
        lambda: is_completed(testbed["a"], job),
        lambda: is_completed(testbed["a"], job) and testbed["v"].result(job) == [b"done\n"] * 2,
    )


def second_copy(testbed: Testbed) -> Work:
    """The victim is the node that b prefers for second copies of its outputs."""
    b = testbed["b"]

    @cache
    def publish(folder: str) -> str:
        keys = {"guardians": 1, "publish": folder, "publish_copies": 2}
        return b.submit(Job(command=["echo", folder], placement=Placement(nodes=("b",)), **keys))

    def holders() -> list[str]:
        return [name for name in "av" if testbed[name].files("first/*", [name])["files"]]

    testbed.prepare(lambda: is_completed(b, publish("first")) and holders())
    testbed.victim = holders()[0]
    return Work(lambda: is_completed(b, publish("next")), lambda: is_completed(b, publish("last")))


def relay(testbed: Testbed) -> Work:
    """The victim is on the path over which a sends a letter to b, and fetches a file from it."""
    a = testbed["a"]
    image = random.Random(1).randbytes(2_000_000)
    cid = testbed["b"].publish("image", image)["cid"]
    testbed.victim = a.route("a", "b")["path"][1]
    send = cache(lambda: a.send("b", b"hello", wait=False))

    def fetch() -> bytes:
        with TemporaryDirectory() as folder:
            a.save_blob(cid, Path(folder, "image"), node="b")
            return Path(folder, "image").read_bytes()

    return Work(
        lambda: send() and testbed["b"].read() and fetch() == image,
        lambda: a.ping(testbed.victim)["received"],
    )


def service_worker(testbed: Testbed) -> Work:
    """The victim has run the latest turn of a service without guardians."""
    a = testbed["a"]
    start_ledger(a, "bv", guardians=1)
    testbed.victim = a.ask_service("ledger", "100")["text"].split()[1]
    return Work(lambda: a.ask_service("ledger", "20"), lambda: a.ask_service("ledger", "3"))


def service_home(testbed: Testbed) -> Work:
    """The victim is the only node that keeps a service, and a user asks it there."""
    v = testbed["v"]
    start_ledger(v, "abv", guardians=1)
    v.ask_service("ledger", "100")

    def ask() -> object:
        try:
            return v.ask_service("ledger", "20")
        except MeshError as error:
            if any(cause in error.message for cause in ("disk", "locked")):
                raise RefusedError from error
            raise

    return Work(ask, lambda: v.ask_service("ledger", "3"))


def standing_member(testbed: Testbed) -> Work:
    """The victim processes a file for a standing job, which removes files whose result it has."""
    job = Job(command=["sh", "-c", f"{testbed.gate}; wc -c"], estimate_s=SHARD_S)
    testbed["a"].start_standing("sizes", job, "**", ["b", "v"], existing=True, remove_files=True)
    testbed["v"].publish("first", b"1")
    testbed.sleep(2)
    publish = cache(lambda: testbed["b"].publish("second", b"22"))

    def is_processed(name: str) -> bool:
        return not testbed[name].files(nodes=[name])["files"]

    return Work(lambda: publish() and is_processed("b"), lambda: is_processed("v"))


def resident_origin(testbed: Testbed) -> Work:
    """The victim has started a resident program on b, which keeps crashing and being restarted."""
    v = testbed["v"]
    program = Path(__file__).with_name("crashing_resident.py")
    v.start_resident(
        "beacon",
        f"{program.stem}:main",
        files=[program.name],
        folder=program.parent,
        on=["b"],
        healthy_after_s=0.1,
    )

    def starts() -> int:
        return len(testbed["a"].read("starts", count=64))

    testbed.prepare(starts)
    before = starts()
    return Work(lambda: starts() > before, lambda: v.resident("beacon")["nodes"][0]["restarts"])


def mailbox(testbed: Testbed) -> Work:
    """The victim is sent a letter, just before another node is."""
    a = testbed["a"]
    send = cache(lambda name: a.send(name, b"hello", wait=False))
    return Work(
        lambda: send("v") and send("b") and testbed["b"].read(),
        lambda: testbed["v"].read() and a.letter(send("v"))["state"] == "delivered",
    )


@dataclass(frozen=True)
class Role:
    """A row of the table."""

    begin: Callable[[Testbed], Work]
    promise: str = "done"
    """What becomes of the work while the disk is sick: it is "done", "waits" or is "refused"."""
    links: Links = TRIANGLE


ROLES = {
    "busy-leader": Role(busy_leader),
    "idle-leader": Role(idle_leader),
    "coordinator": Role(coordinator),
    "guardian": Role(guardian),
    "holder": Role(holder),
    "sink": Role(sink, promise="waits"),
    "relay": Role(relay, links=DIAMOND),
    "service-worker": Role(service_worker),
    "service-home": Role(service_home, promise="refused"),
    "standing-member": Role(standing_member),
    "resident-origin": Role(resident_origin),
    "mailbox": Role(mailbox),
    "publisher": Role(publisher),
    "second-copy": Role(second_copy),
}
"""The rows of the table, by name."""
