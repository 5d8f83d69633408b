"""Measures the features that stream: tunnels, served models and the executor."""

import multiprocessing
import socket
import threading
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import suppress
from functools import partial

import numpy as np

from tests.bench.features.costs import Floor, client, command
from tests.bench.features.trial import Trial, requests, shell

LOOPBACK = "127.0.0.1"
"""The address of the echo server and of the tunnel's entrance."""


def tunnels(trial: Trial) -> None:
    trial.mesh()
    with socket.create_server((LOOPBACK, 0)) as server:
        threading.Thread(target=_echo, args=(server,), daemon=True).start()
        direct = server.getsockname()[1]
        with socket.create_server((LOOPBACK, 0)) as unused:
            entrance = unused.getsockname()[1]
        shell(f"meshd tunnel expose {direct} --home b")
        shell(f"meshd tunnel forward --detach {entrance}:b:{direct}")
        for feature, sizes, action in (
            ("connections", [5, 100], _connections),
            ("round trips", [20, 500], _round_trips),
            ("MB echoed", [2, 30], _megabytes),
        ):
            floor = Floor("direct TCP", partial(action, direct))
            trial.measure(sizes, client(f"tunnel: {feature}", partial(action, entrance), floor))


def _echo(server: socket.socket) -> None:
    with suppress(OSError):  # The server has been closed.
        while True:
            with server.accept()[0] as accepted, suppress(ConnectionError):
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := accepted.recv(1 << 18):
                    accepted.sendall(data)


def _connections(port: int, count: int) -> None:
    for _ in range(count):
        _round_trips(port, 1)


def _round_trips(port: int, count: int) -> None:
    with socket.create_connection((LOOPBACK, port)) as connection:
        for _ in range(count):
            connection.sendall(b"x")
            assert connection.recv(1) == b"x"


def _megabytes(port: int, count: int) -> None:
    left = count * 1_000_000
    with socket.create_connection((LOOPBACK, port)) as connection:
        threading.Thread(target=connection.sendall, args=(bytes(left),)).start()
        while left:
            data = connection.recv(1 << 20)
            assert data, "the connection ended early"
            left -= len(data)


def models(trial: Trial) -> None:
    import onnxruntime

    a, _ = trial.mesh()
    model, images = (
        shell(f"meshd example path {name}").decode().strip()
        for name in ("digits.onnx", "images.npy")
    )
    shell(f"meshd model serve '{model}' --on b")
    frames = np.load(images)
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(model, options)
    name = session.get_inputs()[0].name

    def infer(window: int, count: int) -> None:
        answers = list(a.infer("digits", frames[:count, None], window=window))
        assert [answer.error for answer in answers if answer.error] == []

    run = Floor("ONNX", lambda n: [session.run(None, {name: each}) for each in frames[:n, None]])
    floors = run, requests(1, each=True)
    infer(1, 1)
    trial.measure(
        [20, 500],
        client("model: frames in turn", partial(infer, 1), *floors),
        client("model: frames, 8 in flight", partial(infer, 8), *floors),
        command("model: frames", "meshd model infer digits --input f$N.npy --stream", *floors),
        prepare=lambda n: np.save(f"f{n}.npy", frames[:n]),
    )


def executor(trial: Trial) -> None:
    a, _ = trial.mesh()

    def pool() -> Executor:
        return ProcessPoolExecutor(2, multiprocessing.get_context("spawn"))

    def in_turn(workers: Executor, count: int) -> None:
        with workers:
            assert all(workers.submit(abs, -number).result() == number for number in range(count))

    def mapped(workers: Executor, count: int) -> None:
        with workers:
            assert list(workers.map(abs, range(count))) == list(range(count))

    mapped(a.executor(2), 2)
    for feature, sizes, calls in (("in turn", [1, 500], in_turn), ("mapped", [1, 5000], mapped)):
        floor = Floor("process pool", lambda n, calls=calls: calls(pool(), n))
        action = lambda n, calls=calls: calls(a.executor(2), n)  # noqa: E731
        trial.measure(sizes, client(f"executor: start, and calls {feature}", action, floor))
