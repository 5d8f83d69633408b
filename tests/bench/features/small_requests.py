"""Measures short commands, short requests and letters."""

from tests.bench.features.costs import client, command, http
from tests.bench.features.trial import Trial, request, requests, shell

COMMANDS = (
    *("meshd --version", "meshd --help", "meshd job run --help", "meshd status", "meshd nodes"),
    *("meshd letter send a hello", "meshd job run -- true", "meshd constellations"),
    *("meshsim --help", "meshsim ls"),
)
"""Commands that have little to do, so that their start is most of their cost."""

COMPLETE = "_MESHD_COMPLETE=bash_complete COMP_WORDS='meshd {}' COMP_CWORD={} meshd"
"""The command that bash runs for the Tab key."""

BODY = b"x" * 100
"""The content of each letter."""


def commands(trial: Trial) -> None:
    a = trial.up("a")
    shell("; ".join(COMMANDS))  # The first run of each may compile modules.
    trial.measure(
        [1],
        *(command(line, line) for line in COMMANDS),
        command("Tab after meshd j", COMPLETE.format("j", 1)),
        command("Tab after meshd job run --", COMPLETE.format("job run --", 3)),
        command(
            "a script's first request", "python -c 'import meshd.client as c; c.Mesh().nodes()'"
        ),
    )
    floor = requests(1, each=True)
    trial.measure(
        [20, 200],
        client("statuses", lambda n: [a.status() for _ in range(n)], floor),
        http("statuses", lambda n: request("/v1/status", n), floor),
        http("scrapes of metrics", lambda n: request("/metrics", n), floor),
    )


def letters(trial: Trial) -> None:
    a, b = trial.mesh()

    def send_and_read(count: int) -> None:
        for _ in range(count):
            a.send("b", BODY)
            b.receive_one()

    def send_without_waiting(count: int) -> None:
        ids = [a.send("b", BODY, port="q", wait=False) for _ in range(count)]
        assert a.letter(ids[-1], wait_s=100)["state"] == "delivered"

    one, two = requests(1, each=True), requests(2, each=True)
    trial.measure(
        [20, 300],
        client("letters, sent and read", send_and_read, two),
        http(
            "letters, sent",
            lambda n: request("/v1/letters?to=b&wait_s=60&port=h", n, "a", BODY),
            one,
        ),
        client("letters, sent without waiting", send_without_waiting, one),
        command("letters, read", "meshd letter recv --home b --port q --count $N", one),
    )
    trial.down("b")
    trial.measure(
        [20, 300],
        client(
            "letters to an absent node",
            lambda n: [a.send("b", BODY, wait=False) for _ in range(n)],
            one,
        ),
    )
