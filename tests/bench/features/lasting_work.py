"""Measures the work that lasts: standing jobs, services, resident programs and projects."""

import itertools
import math
from pathlib import Path

from meshd.client import Job
from tests.bench.features.costs import TAR, XARGS, Floor, Use, client, command
from tests.bench.features.trial import IDLE_S, Trial, fresh, requests, rest, small_files, until

TABLE = """
[tool.meshd.standing.s{size}-{number}]
program = ["wc", "-c"]
published = "in{number}/*"
on = ["b"]
"""
"""One table of a project."""


def standing(trial: Trial) -> None:
    a, b = trial.mesh()
    a.start_standing("size", Job(command=["wc", "-c"]), "in/*", ["b"])
    results = a.follow("size", "results")

    def publish_and_follow(count: int) -> None:
        for _ in range(count):
            b.publish(f"in/{fresh()}", fresh().encode())
        assert len(list(itertools.islice(results, count))) == count

    def ask(count: int) -> None:
        for _ in range(count):
            a.ask_service("echo", "x", id=fresh())

    trial.measure([10, 150], client("files of a standing job", publish_and_follow, XARGS))
    a.start_service("echo", Job(command=["sh", "-c", "cat", "sh"]), every_s=math.inf, guardians=3)
    ask(1)
    trial.measure([5, 50], client("requests to a service", ask, XARGS, requests(1, each=True)))


def residents(trial: Trial) -> None:
    a, _ = trial.mesh()
    idle = trial.idle_floor()

    def deploy(count: int) -> None:
        files = [f"files{count}"]
        a.start_resident(f"r{count}", ["sleep", "9999"], on=["b"], files=files, healthy_after_s=1)
        until(lambda: "running" in str(a.resident(f"r{count}")["nodes"]))

    trial.measure(
        [100, 2000],
        client("files of a resident program", deploy, TAR),
        Use(f"a resident sleeps {IDLE_S} s (files)", "", rest, [idle]),
        command("resident exec (files)", "meshd resident exec r$N --on b -- true"),
        command("resident stop (files)", "meshd resident stop r$N"),
        prepare=small_files,
    )

    def log(count: int) -> None:
        done = Path(fresh()).absolute()
        script = f"seq {count}; touch {done}; sleep 9999"
        a.start_resident(f"l{count}", ["sh", "-c", script], on=["b"])
        until(done.exists)

    trial.measure(
        [2000, 200_000], client("a resident's lines of log", log, Floor("seq", "seq $N | cat"))
    )


def projects(trial: Trial) -> None:
    trial.mesh()

    def write(size: int) -> None:
        tables = "".join(TABLE.format(size=size, number=number) for number in range(size))
        Path(f"p{size}").mkdir()
        head = f'[project]\nname = "p{size}"\nversion = "1"\n'
        Path(f"p{size}/pyproject.toml").write_text(head + tables)

    floor = requests(1, each=True)
    trial.measure(
        [2, 30],
        command("tables, applied", "meshd apply --project p$N", floor),
        command("tables, compared", "meshd diff --project p$N", floor),
        command("tables, applied again", "meshd apply --project p$N", floor),
        prepare=write,
    )
