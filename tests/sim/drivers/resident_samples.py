"""Small resident programs of ordinary Python, each with the outcome that it has on a daemon."""

from dataclasses import dataclass, field
from textwrap import dedent


@dataclass(frozen=True)
class Sample:
    """A module with a function `main`, which reports values by calling `say`."""

    source: str
    said: str
    """The reported values of one run, joined by commas."""
    error: str = "it returned"
    """A part of the error that its node shows after that run."""
    refusal: str = ""
    """Words that both a simulation's refusal and the manual contain, or "" if it must run."""
    simulated_on: tuple[str, ...] = ("a",)
    files: dict[str, str] = field(default_factory=dict)
    env: dict[str, str] = field(default_factory=dict)

    @property
    def module(self) -> str:
        return _HEADER + dedent(self.source)


_HEADER = """
import os, sys, time

def say(*values):
    print("said:", *values)
"""

SAMPLES = {
    # --- imports and the choice of an event loop ------------------------------------------------
    "src-layout": Sample(
        """
        from importlib import metadata, resources
        from ships.kinds import NAME

        def main(client):
            say(NAME, metadata.version("ships"), (resources.files("ships") / "model").read_text())
        """,
        "tanker 1.2 weights",
        files={
            "src/ships/__init__.py": "",
            "src/ships/kinds.py": "NAME = 'tanker'",
            "src/ships/model": "weights",
            "src/ships-1.2.dist-info/METADATA": "Metadata-Version: 2.1\nName: ships\nVersion: 1.2",
        },
        env={"PYTHONPATH": "src"},
    ),
    "not-sent": Sample(
        "import forgotten\ndef main(client): ...", "", "No module named 'forgotten'"
    ),
    "asyncio-library": Sample(
        """
        from hypercorn.asyncio.worker_context import WorkerContext

        async def main(client):
            await WorkerContext.sleep(0.01)
            say("slept")
        """,
        "slept",
    ),
    "named-library": Sample(
        """
        import sniffio

        async def main(client):
            say(sniffio.current_async_library())
        """,
        "asyncio",
        env={"MESHD_LIBRARY": "asyncio"},
    ),
    # --- the state of a process -----------------------------------------------------------------
    "arguments": Sample(
        """
        import argparse

        def main(client):
            parser = argparse.ArgumentParser()
            parser.add_argument("--period", default=60)
            say(parser.parse_args().period, sys.argv, hasattr(sys.modules["__main__"], "__file__"))
        """,
        "60 ['-c'] False",
    ),
    "atexit": Sample(
        """
        import atexit

        def main(client):
            atexit.register(lambda: say(client.status()["name"]))
            atexit.register(int, "a failure that ends nothing")
            atexit.unregister(atexit.register(lambda: say("never")))
            atexit.register(say, "last")
            say("returns")
        """,
        "returns, last, a",
    ),
    "logging": Sample(
        """
        import logging

        def main(client):
            logging.basicConfig(filename="log", format="%(name)s %(message)s")
            logging.getLogger("radar").info("up")
            logging.debug("dropped")
            with open("log") as file:
                say(file.read().strip())
        """,
        "radar up",
    ),
    "sqlite": Sample(
        """
        import contextlib, sqlite3

        def main(client):
            with contextlib.closing(sqlite3.connect(client.folder / "db")) as database:
                database.execute("pragma journal_mode = wal")
                database.execute("create table if not exists ships as select 7")
                say(database.execute("select * from ships").fetchall())
        """,
        "[(7,)]",
    ),
    # --- exits ----------------------------------------------------------------------------------
    "exception": Sample("async def main(client): say(1); {}['radar']", "1", "KeyError: 'radar'"),
    "exit-code": Sample("def main(client): say(1); sys.exit(3)", "1", "exit code 3"),
    "exit-message": Sample("def main(client): sys.exit('no radar')", "", "exit code 1: no radar"),
    "exit-zero": Sample("def main(client): say(1); sys.exit(0)", "1"),
    "os-exit": Sample(
        """
        import atexit

        def main(client):
            atexit.register(say, "never")
            say(1)
            os._exit(3)
        """,
        "1",
        "exit code 3",
        refusal="end or replace",
    ),
    # --- threads, processes and signals ---------------------------------------------------------
    "threads": Sample(
        """
        from concurrent.futures import ThreadPoolExecutor

        def main(client):
            with ThreadPoolExecutor(2) as pool:
                say(list(pool.map(abs, [-1, -2])))
        """,
        "[1, 2]",
    ),
    "busy-pool": Sample(
        """
        import asyncio, contextlib
        from concurrent.futures import ThreadPoolExecutor

        async def main(client):
            with ThreadPoolExecutor() as pool, contextlib.suppress(TimeoutError):
                call = asyncio.get_running_loop().run_in_executor(pool, time.sleep, 0.3)
                await asyncio.wait_for(call, 0.1)
            say("left")
        """,
        "left",
        refusal="thread pool",
    ),
    "thread-calls-client": Sample(
        """
        import contextlib, threading

        def ask(client):
            with contextlib.suppress(Exception):
                say(client.status()["name"])

        def main(client):
            thread = threading.Thread(target=ask, args=[client])
            thread.start()
            thread.join()
        """,
        "a",
        refusal="thread that runs in real time",
    ),
    "subprocess": Sample(
        """
        import subprocess

        def main(client):
            subprocess.run("(true &)", shell=True, check=True)  # It leaves an orphan.
            say(subprocess.getstatusoutput("echo $WORD; exit 4"))
        """,
        "(4, 'hello')",
        env={"WORD": "hello"},
    ),
    "multiprocessing": Sample(
        """
        import asyncio, multiprocessing

        async def main(client):
            child = multiprocessing.get_context("spawn").Process(target=time.sleep, args=(60,))
            child.start()
            child.terminate()
            child.join()
            await asyncio.sleep(0.1)
            say(child.exitcode)
        """,
        "-15",
    ),
    "alarm": Sample(
        """
        import signal

        def main(client):
            signal.signal(signal.SIGALRM, lambda *_: say("rang"))
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            time.sleep(0.3)
        """,
        "rang",
        refusal="signals",
    ),
    # --- sockets and sleeps ---------------------------------------------------------------------
    "late-server": Sample(
        """
        import asyncio, socket

        async def main(client):
            with socket.socket() as listener:
                listener.bind(("127.0.0.1", 0))
                address = listener.getsockname()
                try:
                    await asyncio.open_connection(*address)
                except ConnectionRefusedError:
                    say("refused")
                async with await asyncio.start_server(lambda _, out: out.close(), sock=listener):
                    reader, writer = await asyncio.open_connection(*address)
                    say(await reader.read())
                    writer.close()
        """,
        "refused, b''",
    ),
    "blocking-client": Sample(
        """
        import asyncio, socket

        def answer(reader, writer):
            writer.write(b"hello")
            writer.close()

        def ask(address):
            with socket.create_connection(address, timeout=20) as channel:
                return channel.recv(5)

        async def main(client):
            async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
                say(await asyncio.to_thread(ask, server.sockets[0].getsockname()))
        """,
        "b'hello'",
    ),
    "fixed-port": Sample(
        """
        import asyncio

        async def main(client):
            async with await asyncio.start_server(print, "127.0.0.1", os.environ["FREE_PORT"]):
                await asyncio.sleep(0.5)
                say("served")
        """,
        "served",
        refusal="share the ports",
        simulated_on=("a", "b"),
    ),
    "aligned-sleeps": Sample(
        """
        def main(client):
            periods = set()
            for _ in range(3):
                time.sleep(-time.time() % 0.25)
                periods.add(time.time() // 0.25)
            say(len(periods))
        """,
        "3",
    ),
}
"""The programs by name."""
