"""Measures the overhead of served models and tunnels on real daemons."""

import os
import signal
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import openai
import trio
from rich.console import Console
from rich.table import Table

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.demo.constellation import EPOCH
from meshd.demo.served_models import ask_chat, stream_demo
from meshd.examples import DIGITS
from meshd.host.adapters.clock import MissionClock, format_epoch, parse_instant
from protocols.errors import MeshError
from tests import patience
from tests.bench.line import MESHD, Line, line
from tests.cli.conftest import up

FRAMES = 500
"""Number of inference requests sent to each model."""

PAUSE_S = 0.005
"""Pause before each inference request."""

ROUND_TRIPS = 100
"""Number of round trips from which a tunnel's median latency is taken."""

TUNNEL_BYTES = 100 << 20
"""Amount of data echoed through a tunnel to measure its throughput."""

CHAIN = ("iridium-5-7", "iridium-6-6", "iridium-5-6")
"""Satellites that run the three stages. At `EPOCH` the first is over London and is linked to the
other two.
"""

CHAT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
"""The language model to serve, which is downloaded from Hugging Face."""

CITIES = ("Paris", "Tokyo", "Cairo", "Lima", "Oslo", "Delhi", "Rome", "Quito", "Seoul", "Accra")
"""The subjects of the ten turns of a conversation."""

REQUESTS_AT_ONCE = 32
"""Number of chat requests that are sent at the same time."""

MEAN_OF_A_PICTURE = """<ir_version: 8, opset_import: ["": 13]>
mean ({type}[N,224,224,3] picture) => (float[N,3] colour) {{
    wide = Cast <to = 1> (picture)
    colour = ReduceMean <axes = [1, 2], keepdims = 0> (wide)
}}"""
"""Template of an ONNX model with a large input and little work: it averages an image."""


def show(console: Console) -> None:
    """Print the tables for frames, tunnels, a language model and handovers."""
    with tempfile.TemporaryDirectory(prefix="ms-") as folder, line(Path(folder), 2) as daemons:
        console.print(_overhead(daemons, Path(folder)))
        console.print()
        console.print(_tunnel(daemons))
        client = _chat_client(daemons)
        for table in (_tenth_turn, _many_at_once):
            console.print()
            console.print(table(client))
    with tempfile.TemporaryDirectory(prefix="ms-") as folder, _constellation(Path(folder)) as pids:
        console.print()
        console.print(_tunnel_with_light(Path(folder)))
        console.print()
        console.print(_chat(Path(folder), pids))
    console.print()
    console.print(_handovers())


def _overhead(daemons: Line, folder: Path) -> Table:
    """Tabulate the round-trip time of frames over loopback, minus the model's compute time."""
    cases = {"digit": (DIGITS / "digits.onnx", np.load(DIGITS / "images.npy")[:1])}
    for name, kind, dtype in (("bytes", "uint8", "u1"), ("floats", "float", "f4")):
        path = folder / f"{name}.onnx"
        onnx.save(onnx.parser.parse_model(MEAN_OF_A_PICTURE.format(type=kind)), path)
        cases[f"image of {name}"] = path, np.ones((1, 224, 224, 3), dtype)
    table = Table("frame, one hop", "bytes", "overhead p50 (ms)", "p99 (ms)", box=None)
    for what, (path, frame) in cases.items():
        serve = [*MESHD, "model", "serve", path, "--on", "n1", "--home", daemons.home(0)]
        subprocess.run(serve, check=True, capture_output=True)
        answers = Mesh(daemons.home(0)).infer(path.stem, _paced(frame), window=1)
        spent_ms = [answer.round_trip_ms - answer.compute_ms for answer in answers][10:]
        figures = (f"{value:.2f}" for value in np.percentile(spent_ms, (50, 99)))
        table.add_row(what, f"{frame.nbytes:,}", *figures)
    return table


def _paced(frame: np.ndarray) -> Iterator[np.ndarray]:
    for _ in range(FRAMES):
        time.sleep(PAUSE_S)
        yield frame


@contextmanager
def echo_through(near: Client, far: Client, node: str) -> Iterator[socket.socket]:
    """Yield a TCP connection that is tunnelled from `near` to an echo server at `far`."""

    def echo() -> None:
        with server.accept()[0] as accepted, suppress(ConnectionResetError):
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := accepted.recv(1 << 18):
                accepted.sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=echo, daemon=True).start()
        port = server.getsockname()[1]
        far.post("/v1/tunnels/exposed", targets=[str(port)])
        with closing(near.lines_of(f"/v1/tunnels/forward?forwards=0:{node}:{port}")) as rows:
            local = int(next(rows)["address"].rpartition(":")[2])
            with socket.create_connection(("127.0.0.1", local)) as connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                yield connection


def round_trips(near: Client, node: str, connection: socket.socket) -> dict[str, float]:
    """Return the median round trip in ms: predicted, of a ping, and through the tunnel."""
    rows = []
    for _ in range(ROUND_TRIPS):
        (ping,) = near.post("/v1/ping", node=node)["pings"]
        began = time.perf_counter()
        connection.sendall(b"x")
        connection.recv(1)
        tunnel_ms = 1e3 * (time.perf_counter() - began)
        rows.append((ping["predicted_rtt_ms"], ping["measured_rtt_ms"], tunnel_ms))
    medians = map(statistics.median, zip(*rows, strict=True))
    return dict(zip(("predicted", "ping", "tunnel"), medians, strict=True))


def echo_mbps(connection: socket.socket, size: int) -> float:
    """Return the rate, in each direction, at which a connection echoes `size` bytes."""
    sender = threading.Thread(target=connection.sendall, args=(bytes(size),))
    began = time.perf_counter()
    left = size
    sender.start()
    while left:
        left -= len(connection.recv(1 << 20))
    return size * 8e-6 / (time.perf_counter() - began)


def _tunnel(daemons: Line) -> Table:
    with echo_through(daemons.client(0), daemons.client(1), "n1") as connection:
        times = round_trips(daemons.client(0), "n1", connection)
        rate = echo_mbps(connection, TUNNEL_BYTES)
    table = Table("tunnel, one hop", "ping (ms)", "TCP round trip (ms)", "Mb/s each way", box=None)
    table.add_row("echo", f"{times['ping']:.2f}", f"{times['tunnel']:.2f}", f"{rate:.0f}")
    return table


def _chat_client(daemons: Line) -> openai.OpenAI:
    """Serve `CHAT_MODEL` on the second daemon, and return a client of the first."""
    where = ["--on", "n1", "--home", daemons.home(0)]
    serve = [*MESHD, "model", "serve", CHAT_MODEL, "--name", "chat", *where]
    subprocess.run(serve, check=True, capture_output=True)
    endpoint = daemons.client(0).post("/v1/endpoint")
    direct = openai.DefaultHttpxClient(trust_env=False)
    return openai.OpenAI(**endpoint, http_client=direct, max_retries=0)


def _tenth_turn(client: openai.OpenAI) -> Table:
    """Tabulate the time to the first token of a tenth turn, with and without the prefix cache."""
    ask = partial(client.chat.completions.create, model="chat", temperature=0, max_tokens=60)
    messages: list[Any] = []
    for city in CITIES:
        messages.append({"role": "user", "content": f"What should a visitor see in {city}?"})
        cached = ask(messages=messages)
        messages.append(cached.choices[0].message)
    fresh = ask(messages=messages[:-1], prompt_cache_key="empty")
    table = Table("tenth turn, one hop", "prompt tokens", "cached", "first token (ms)", box=None)
    for what, answer in (("with the prefix cache", cached), ("without", fresh)):
        counts = answer.usage.prompt_tokens, answer.usage.prompt_tokens_details.cached_tokens
        table.add_row(what, *map(str, counts), f"{answer.meshd['first_token_ms']:,.0f}")
    return table


def _many_at_once(client: openai.OpenAI) -> Table:
    def tokens_of(number: int) -> int:
        messages: list[Any] = [{"role": "user", "content": f"Tell a story about {number} ships."}]
        try:
            answer = client.chat.completions.create(model="chat", messages=messages, max_tokens=16)
        except openai.APIStatusError:
            return 0
        return answer.usage.completion_tokens

    began = time.perf_counter()
    with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
        tokens = list(pool.map(tokens_of, range(REQUESTS_AT_ONCE)))
    rate = sum(tokens) / (time.perf_counter() - began)
    table = Table("chat requests at once", "refused", "tokens/s in all", box=None)
    table.add_row(str(REQUESTS_AT_ONCE), str(tokens.count(0)), f"{rate:.1f}")
    return table


@contextmanager
def _constellation(folder: Path) -> Iterator[dict[str, int]]:
    """Start daemons for London and `CHAIN` with emulated light, and yield their pids by name."""
    sky = ["--constellation", "iridium", "--stations", "London", "--emulate-light"]
    sky += ["--epoch", format_epoch(parse_instant(EPOCH), MissionClock().real())]
    facts = {"London": up(folder / "London", *sky, "--city", "London", "--slots", "0")}
    try:
        london = Client(folder / "London")
        for name in CHAIN:
            facts[name] = up(folder / name, *sky, "--satellite", name)
            london.post("/v1/connect", address=facts[name]["addresses"][0])
        patience.until(partial(_reach_each_other, folder), 60)
        for name in CHAIN:  # The nodes know each other now, so the planned links suffice.
            london.post("/v1/disconnect", node=name)
        patience.until(partial(_reach_each_other, folder, by_plan=True), 60)
        patience.until(partial(_chain_answers, london), 60)
        yield {name: each["pid"] for name, each in facts.items()}
    finally:
        for each in facts.values():
            os.kill(each["pid"], signal.SIGKILL)


def _reach_each_other(folder: Path, *, by_plan: bool = False) -> bool:
    clients = [Client(folder / name) for name in ("London", *CHAIN)]
    if by_plan and any(
        peer["kind"] == "standing" for each in clients for peer in each.get("/v1/peers")
    ):
        return False
    return all(sum(node["reachable"] for node in each.get("/v1/nodes")) == 4 for each in clients)


def _chain_answers(london: Client) -> bool:
    """Return whether `CHAIN` answers pings. A node is also reachable if its route must wait."""
    try:
        for name in CHAIN:
            london.post("/v1/ping", node=name)
    except MeshError:
        return False
    return True


def _tunnel_with_light(folder: Path) -> Table:
    near = Client(folder / "London")
    with echo_through(near, Client(folder / CHAIN[1]), CHAIN[1]) as connection:
        times = round_trips(near, CHAIN[1], connection)
    head = ("tunnel, emulated light", "predicted (ms)", "ping adds (ms)", "tunnel adds (ms)")
    figures = (
        times["predicted"],
        times["ping"] - times["predicted"],
        times["tunnel"] - times["ping"],
    )
    table = Table(*head, box=None)
    table.add_row(f"London to {CHAIN[1]}", *(f"{figure:.2f}" for figure in figures))
    return table


def _chat(folder: Path, pids: dict[str, int]) -> Table:
    """Tabulate the speed of a language model, without a failure and with the loss of a stage.

    The stage's daemon is frozen with SIGSTOP, so that it falls silent as a failed satellite would,
    without closing its connections.
    """
    where = ["--on", ",".join(CHAIN), "--split", "3", "--home", folder / "London"]
    subprocess.run(
        [*MESHD, "model", "serve", CHAT_MODEL, "--name", "chat", *where],
        check=True,
        capture_output=True,
    )
    london = Client(folder / "London")
    stop = partial(os.kill, pids[CHAIN[1]], signal.SIGSTOP)
    answers = {
        "no failure": ask_chat(london, lambda: None),
        "one stage lost": ask_chat(london, stop),
    }
    head = ("tokens/s", "bound", "share", "compute (ms)", "light (ms)", "gap (ms)", "same text")
    table = Table(CHAT_MODEL, *head, box=None)
    for what, (text, speed) in answers.items():
        rates = speed["tokens_per_s"], speed["bound_tokens_per_s"]
        times = speed["compute_ms"], speed["light_ms"], speed["gap_ms_max"]
        is_same = "yes" if text == answers["no failure"][0] else "no"
        table.add_row(what, *map(str, (*rates, f"{rates[0] / rates[1]:.0%}", *times, is_same)))
    return table


def _handovers() -> Table:
    table = Table("satellites linked", "frames", "lost", "gaps (ms)", box=None)
    for antennas, ground in (("all in view", ""), ("one", "highest")):
        facts = trio.run(partial(stream_demo, "London", lambda line: None, ground=ground))
        table.add_row(
            antennas, f"{facts.frames:,}", str(facts.lost), ", ".join(map(str, facts.gaps_ms))
        )
    return table
