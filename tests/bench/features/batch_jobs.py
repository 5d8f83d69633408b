"""Measures jobs: their shards, files, logs and images, and a long history of them."""

import os
import shutil
from pathlib import Path
from typing import Any

from meshd.client import Job, Mesh
from meshd.host.jobfiles.schema import Placement
from tests.bench.features.costs import TAR, XARGS, Floor, client, command, http
from tests.bench.features.trial import LISTING, Trial, fresh, request, requests, small_files

HISTORY_BATCH = 100
"""Number of jobs that are added to the history while one of them holds the only slot."""


def _run(mesh: Mesh, job: Job) -> None:
    """Run a job without fetching its result, and leave its id in `$JOB`."""
    os.environ["JOB"] = mesh.submit(job)
    end = mesh.wait(_last())
    assert end["status"] == "completed", end


def _last() -> str:
    return os.environ["JOB"]


def _on_b(script: str = "", **keys: Any) -> Job:
    """Return a job for the node `b` that runs a shell script, or else `true`."""
    words = ["sh", "-c", script] if script else ["true"]
    return Job(command=words, placement=Placement(nodes=("b",)), **keys)


def shards(trial: Trial) -> None:
    a, _ = trial.mesh()
    trial.measure(
        [20, 400],
        client("shards of true", lambda n: _run(a, Job(command=["true"], shards=n)), XARGS),
        command("shards of echo", "meshd job run --shards $N -- echo $FRESH {shard}", XARGS),
        client("shards, shown", lambda _: a.job(_last()), LISTING),
        http("shards, shown", lambda _: request(f"/v1/jobs/{_last()}"), LISTING),
        command("shards, shown", "meshd job show $JOB", LISTING),
        command("shards, explained", "meshd job explain $JOB", LISTING),
        client("shards' results", lambda _: a.result(_last()), LISTING),
    )
    floor = requests(1, each=True)
    trial.measure(
        [5, 40],
        client("jobs in turn", lambda n: [a.run(_on_b()) for _ in range(n)], XARGS, floor),
    )
    lines = Floor("seq", "seq $N | cat")
    trial.measure(
        [10_000, 1_000_000],
        client("lines of log", lambda n: _run(a, _on_b(f"seq {n} >&2")), lines),
        command("lines of output", "meshd job run -- seq $N", lines),
    )


def folders(trial: Trial) -> None:
    a, _ = trial.mesh()
    script = "for i in $(seq {}); do echo {} $i >out/$i; done"
    written = Floor("the script", "mkdir -p $FRESH/out; cd $FRESH; " + script.format("$N", "x"))

    def write(count: int, **keys: Any) -> None:
        _run(a, _on_b(script.format(count, fresh()), **keys))

    def send(count: int, **keys: Any) -> None:
        _run(a, _on_b(files=[f"files{count}"], **keys))

    trial.measure(
        [100, 2000],
        client("files sent with a job", send, TAR),
        client("files sent with 10 shards", lambda n: send(n, shards=10), TAR),
        command("files sent again", "meshd job run --on b --file files$N -- true", TAR),
        client("output files", write, written, TAR),
        client("output files, downloaded", lambda _: a.outputs(_last(), fresh()), TAR),
        client("output files, published", lambda n: write(n, publish=fresh()), written, TAR),
        prepare=small_files,
    )


def images(trial: Trial) -> None:
    from tests.host.images import image_builder as build

    if not (shutil.which("busybox") and shutil.which("unshare")):
        return
    a, _ = trial.mesh()

    def save(count: int) -> None:
        top = build.layer(*(build.file(f"app/{n}", f"{count} {n}") for n in range(count)))
        build.write_archive(Path(f"{count}.tar"), build.Image([build.busybox_layer(), top]))
        Path("base.tar").write_bytes(build.busybox_layer().data)
        Path("top.tgz").write_bytes(top.data)

    unpack = Floor("tar", "mkdir $FRESH; tar xf base.tar -C $FRESH; tar xf top.tgz -C $FRESH")
    trial.measure(
        [100, 2000],
        command("files of a new image", "meshd job run --on b --image $N.tar -- true", unpack),
        prepare=save,
    )
    trial.measure(
        [5, 50],
        client(
            "shards in an image",
            lambda n: _run(a, _on_b(image="2000.tar", shards=n)),
            Floor("unshare", "seq $N | xargs -n 1 unshare -rmpf true"),
        ),
    )


def history(trial: Trial) -> None:
    """Fill one daemon's history with cancelled jobs, which cost less than completed ones."""
    a = trial.up("a", "--slots 1")
    made = 0

    def fill(count: int) -> None:
        nonlocal made
        for _ in range(made, count, HISTORY_BATCH):
            blocker = a.submit(Job(command=["sleep", "3000"]))  # The others start no process.
            for _ in range(HISTORY_BATCH - 1):
                a.cancel(a.submit(Job(command=["sleep", "3000"])))
            a.cancel(blocker)
        made = count

    ten = requests(10)
    trial.measure(
        [100, 10_000],
        client("history, listed", lambda n: a.jobs(limit=n), LISTING),
        http("history, listed", lambda n: request(f"/v1/jobs?limit={n}"), LISTING),
        command("history, listed", "meshd job ls --limit $N", LISTING),
        client("history: the newest ten", lambda _: a.jobs(limit=10), requests(1)),
        client("history: those that run", lambda _: a.jobs(status="running"), requests(1)),
        command("history: usage", "meshd usage", LISTING),
        http("history: ten statuses", lambda _: request("/v1/status", 10), ten),
        http("history: ten scrapes", lambda _: request("/metrics", 10), ten),
        client(
            "history: ten more jobs",
            lambda _: [a.run(Job(command=["true"])) for _ in range(10)],
            Floor("xargs", "seq 10 | xargs -n 1 true"),
            ten,
        ),
        prepare=fill,
    )
