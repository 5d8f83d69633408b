"""Compares a user's HTTP server alone, behind HAProxy and a tunnel, and as a served model."""

import json
import math
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import psutil
from rich.console import Console
from rich.table import Table

from tests import patience
from tests.apps.serving import llama_server
from tests.bench import clock_server
from tests.bench.line import line
from tests.cli.conftest import meshd
from tests.free_ports import free_port

ROUNDS = 5
"""Number of turns of each set-up, of which the median is reported."""

CLIENTS = 8
"""Number of clients that ask the language model at once."""

TOKENS = 40
"""Number of tokens in each answer of the language model."""

TOKEN_S = 0.03
"""CPU time that the language model should take for each token, with its prompt."""

REQUESTS = 300
"""Number of requests in a turn with the trivial server."""

CHUNKS = 300
"""Number of chunks in a turn with the trivial server."""

CHUNK_S = 0.005
"""Pause before each of those chunks, so that each travels alone."""

HAPROXY = """defaults
  mode http
  option http-no-delay
  timeout connect 2s
  timeout client 60s
  timeout server 60s
listen chat
  bind 127.0.0.1:{port}
  balance leastconn
  option httpchk GET /health
  server n1 {tunnel} check inter 2s
"""
"""Template of HAProxy's configuration, which checks the server's health as often as meshd does."""

Command = Callable[[int | str], list[str]]
"""A function that returns a server's command for a port."""


class SetUp(NamedTuple):
    """A way to reach a server, with all processes that take part."""

    port: int
    server: psutil.Process
    others: tuple[psutil.Process, ...] = ()
    key: str = ""

    def connect(self) -> closing[HTTPConnection]:
        return closing(HTTPConnection("127.0.0.1", self.port, timeout=patience.HUNG_S))

    def ask(self, connection: HTTPConnection, **fields: object) -> Iterator[Any]:
        """Send a request for a streamed answer, and yield its chunks as they arrive."""
        messages = [{"role": "user", "content": "a"}]
        body = {"model": "chat", "messages": messages, "stream": True, "temperature": 0} | fields
        headers = {"Authorization": f"Bearer {self.key}"}
        connection.request("POST", "/v1/chat/completions", json.dumps(body).encode(), headers)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        yield from (json.loads(row[6:]) for row in response if row.startswith(b"data: {"))

    def is_healthy(self) -> bool:
        with suppress(ConnectionError), self.connect() as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status == 200
        return False

    def cpu_s(self) -> tuple[float, float]:
        """Return the CPU time of the server so far, and that of all other processes."""
        server_s, *others_s = (sum(each.cpu_times()[:2]) for each in (self.server, *self.others))
        return server_s, sum(others_s)


class Cost(NamedTuple):
    """The CPU time for each token, chunk or request, and the median of their delays."""

    server_s: float
    others_s: float
    delay_s: float


Load = Callable[[SetUp], list[float]]
"""A function that uses a server, and returns a delay for each token, chunk or request."""


def requests(set_up: SetUp) -> list[float]:
    delays = []
    with set_up.connect() as connection:
        for _ in range(REQUESTS):
            began = time.monotonic()
            [_] = set_up.ask(connection, max_tokens=1)
            delays.append(time.monotonic() - began)
    return delays


def chunks(set_up: SetUp) -> list[float]:
    with set_up.connect() as connection:
        answer = set_up.ask(connection, max_tokens=CHUNKS, token_s=CHUNK_S)
        return [time.monotonic() - chunk["sent_at"] for chunk in answer]


def tokens(set_up: SetUp, clients: int = CLIENTS) -> list[float]:
    """Ask for several answers at once, and return each token's share of the elapsed time."""

    def ask(_: int) -> None:
        with set_up.connect() as connection:
            *_, last = set_up.ask(connection, max_tokens=TOKENS)
        assert last["timings"]["predicted_n"] == TOKENS, last

    began = time.monotonic()
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(ask, range(clients)))
    count = clients * TOKENS
    return [(time.monotonic() - began) / count] * count


def cost_of(load: Load, set_up: SetUp) -> Cost:
    before = set_up.cpu_s()
    delays = load(set_up)
    spent = ((now - then) / len(delays) for now, then in zip(set_up.cpu_s(), before, strict=True))
    return Cost(*spent, statistics.median(delays))


def in_turns(load: Load, set_ups: dict[str, SetUp]) -> dict[str, Cost]:
    """Return the median costs of each set-up, after a first request that does not count."""
    for each in set_ups.values():
        with each.connect() as connection:
            list(each.ask(connection, max_tokens=1))
    rounds = ([cost_of(load, each) for each in set_ups.values()] for _ in range(ROUNDS))
    return {
        name: Cost(*map(statistics.median, zip(*costs, strict=True)))
        for name, *costs in zip(set_ups, *rounds, strict=True)
    }


@contextmanager
def _running(*command: str) -> Iterator[psutil.Process]:
    with psutil.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def direct(command: Command) -> Iterator[SetUp]:
    port = free_port()
    with _running(*command(port)) as server:
        patience.until((set_up := SetUp(port, server)).is_healthy, patience.HUNG_S)
        yield set_up


@contextmanager
def proxied(folder: Path, alone: SetUp) -> Iterator[SetUp]:
    """Put HAProxy and a tunnel between two daemons in front of a server that already runs."""
    with line(folder, 2) as daemons:
        daemons.client(1).post("/v1/tunnels/exposed", targets=[str(alone.port)])
        forward = f"/v1/tunnels/forward?forwards=0:n1:{alone.port}"
        with closing(daemons.client(0).lines_of(forward)) as rows:
            port = free_port()
            configuration = folder / "haproxy.cfg"
            configuration.write_text(HAPROXY.format(port=port, tunnel=next(rows)["address"]))
            with _running("haproxy", "-f", str(configuration)) as proxy:
                set_up = SetUp(port, alone.server, (proxy, daemons.process(0), daemons.process(1)))
                patience.until(set_up.is_healthy, patience.HUNG_S)
                yield set_up


@contextmanager
def served(folder: Path, command: list[str], *shares: Path) -> Iterator[SetUp]:
    """Serve a command on one daemon, in the default sandbox, and open its neighbour's endpoint."""
    flags = ("--allow-command", *(f"--share={each}" for each in shares))
    with line(folder, 2, *flags) as daemons:
        options = ("--name", "chat", "--on", "n1", "--memory", "2G", "--json")
        run = meshd("model", "serve", *options, f"--home={daemons.home(0)}", "--", *command)
        assert run.code == 0, run.err
        roots = (daemons.process(0), daemons.process(1))
        family = [each for root in roots for each in (root, *root.children(recursive=True))]
        [server] = (each for each in family if each.cmdline()[1:2] == command[1:2])
        others = tuple(each for each in family if each != server)
        yield SetUp(urlsplit(run.json["base_url"]).port, server, others, run.json["api_key"])


@contextmanager
def all_set_ups(folder: Path, command: Command, *shares: Path) -> Iterator[dict[str, SetUp]]:
    with ExitStack() as stack:
        alone = stack.enter_context(direct(command))
        set_ups = {"direct": alone}
        if shutil.which("haproxy"):
            set_ups["HAProxy and a tunnel"] = stack.enter_context(proxied(folder / "p", alone))
        set_ups["served model"] = stack.enter_context(
            served(folder / "s", command("{port}"), *shares)
        )
        yield set_ups


def _trivial(folder: Path) -> Table:
    program = Path(clock_server.__file__)
    table = Table("trivial server", "CPU time (ms)", "latency (ms)", "added (ms)", box=None)
    with all_set_ups(
        folder, lambda port: [sys.executable, str(program), str(port)], program
    ) as ways:
        for what, load in (("chunk", chunks), ("request", requests)):
            costs = in_turns(load, ways)
            for name, (server_s, others_s, delay_s) in costs.items():
                figures = (server_s + others_s, delay_s, delay_s - costs["direct"].delay_s)
                table.add_row(f"{what}, {name}", *(f"{each * 1e3:.2f}" for each in figures))
    return table


def _language_model(folder: Path, clients: int) -> tuple[str, Table]:
    """Deepen a model until a token for some clients takes `TOKEN_S`, and compare the set-ups."""
    model = folder / "model.gguf"
    command = partial(llama_server.llama_command, model, slots=CLIENTS)
    layers = 1
    token_s = TOKEN_S / 4
    while token_s < TOKEN_S:
        layers = math.ceil(layers * TOKEN_S / token_s)
        llama_server.write_llama(model, 512, layers)
        with direct(command) as alone:
            token_s = cost_of(partial(tokens, clients=clients), alone).server_s
    with all_set_ups(folder, command, model, llama_server.installation()) as ways:
        costs = in_turns(tokens, ways)
    titles = ("server (ms)", "the rest (ms)", "server's share", "to direct", "tokens a second")
    table = Table(f"CPU time of a token, {CLIENTS} clients", *titles, box=None)
    for name, (server_s, others_s, delay_s) in costs.items():
        ratios = (each / (server_s + others_s) for each in (server_s, costs["direct"].server_s))
        figures = (server_s * 1e3, others_s * 1e3, *ratios)
        table.add_row(name, *(f"{each:.2f}" for each in figures), f"{1 / delay_s:.1f}")
    size = f"{model.stat().st_size / 1e6:.0f} MB"
    whom = "one client" if clients == 1 else f"{clients} clients"
    return f"This model has {size}, and takes {token_s * 1e3:.0f} ms a token for {whom}.", table


def show(console: Console) -> None:
    """Print the cost of a token of llama-server, and that of a chunk and of a request."""
    if llama_server.PROGRAM is None:
        console.print(f"The table of tokens is missing: {llama_server.MISSING}.")
    for clients in (1, CLIENTS) if llama_server.PROGRAM else ():
        with tempfile.TemporaryDirectory(prefix="ms-") as folder:
            sentence, table = _language_model(Path(folder), clients)
        console.print(sentence, highlight=False)
        console.print(table)
    with tempfile.TemporaryDirectory(prefix="ms-") as folder:
        console.print(_trivial(Path(folder)))
    if not shutil.which("haproxy"):
        console.print("The rows of HAProxy are missing: haproxy is not on the PATH.")
