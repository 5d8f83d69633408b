"""Tests letters between real daemons, including daemons that are killed during delivery."""

import asyncio
import os
import signal
import time
from base64 import b64decode
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest
import trio

from meshd.client import AsyncMesh, Letter, Mesh
from protocols.errors import NotFound
from tests import patience
from tests.cli.conftest import Homes, meshd, up
from tests.cli.refused_commands import assert_refused
from tests.patience import until


@pytest.mark.long
def test_a_letter_goes_over_a_relay_and_is_read_once(mesh: Homes) -> None:
    sent = meshd("letter", "send", "carol", "the pass is at 12:04", home=mesh["alice"])
    assert sent.code == 0 and sent.out.startswith("delivered to carol ("), sent
    read = meshd("letter", "recv", "--count", "1", "--json", home=mesh["carol"])
    assert b64decode(read.json["body"]) == b"the pass is at 12:04"
    assert (read.json["name"], read.json["node"]) == ("alice", mesh.id("alice"))
    second_read = meshd("letter", "recv", "--count", "1", "--timeout", "1s", home=mesh["carol"])
    assert_refused(second_read, 7, "time-out")


@pytest.mark.long
def test_an_urgent_letter_arrives_and_is_removed_only_once(mesh: Homes) -> None:
    options = ("--port", "alert", "--urgent")
    large = meshd("letter", "send", "carol", "x" * 4_097, *options, home=mesh["alice"])
    assert_refused(large, 2, "urgent-too-large")
    assert meshd("letter", "send", "carol", "a ship", *options, home=mesh["alice"]).code == 0
    (letter,) = Mesh(mesh["carol"]).read("alert")
    remove = ("letter", "rm", str(letter.number), "--json")
    assert meshd(*remove, home=mesh["carol"]).json == {"taken": letter.number}
    assert_refused(meshd(*remove[:-1], home=mesh["carol"]), 4, "unknown-letter")


@pytest.mark.long
def test_a_file_arrives_as_it_is(mesh: Homes, tmp_path: Path) -> None:
    file = tmp_path / "image.raw"
    file.write_bytes(os.urandom(150_000))
    sent = meshd("letter", "send", "bob", "--file", str(file), "--port", "img", home=mesh["alice"])
    assert sent.code == 0, sent
    (letter,) = Mesh(mesh["bob"]).receive("img", wait_s=1)
    assert letter.body == file.read_bytes()


@pytest.mark.long
def test_letters_that_cannot_be_sent(mesh: Homes, tmp_path: Path) -> None:
    big = tmp_path / "big"
    big.write_bytes(bytes(200_000))
    alice = mesh["alice"]
    assert_refused(
        meshd("letter", "send", "bob", "--file", str(big), home=alice), 2, "letter-too-large"
    )
    assert_refused(meshd("letter", "send", "nobody", "x", home=alice), 4, "unknown-node")
    assert_refused(meshd("letter", "send", "bob", "x", "--file", str(big), home=alice), 2, "usage")
    assert_refused(
        meshd("letter", "send", "bob", "--file", "/nowhere", home=alice), 2, "unreadable-file"
    )
    assert_refused(
        meshd("letter", "send", "bob", "x", "--lifetime", "90d", home=alice), 2, "bad-request"
    )
    assert_refused(meshd("letter", "send", "bob", "x", "--port", "", home=alice), 2, "bad-request")
    letter = Letter(77, "", "", "inbox", "", "", b"")
    with pytest.raises(NotFound, match="taken, or never came"):
        Mesh(alice).take(letter)


@pytest.mark.long
def test_a_stream_is_read_in_the_order_it_was_sent_in(mesh: Homes) -> None:
    alice = Mesh(mesh["alice"])
    carol = Mesh(mesh["carol"])
    for number in range(20):
        alice.send("carol", str(number).encode(), "stream", stream="s", wait=False)
    bodies = [letter.body for letter in islice(carol.receive("stream", wait_s=20), 20)]
    assert bodies == [str(number).encode() for number in range(20)]


async def test_a_trio_program_reads_while_another_writes(mesh: Homes) -> None:
    bob = AsyncMesh(mesh["bob"])
    carol = AsyncMesh(mesh["carol"])
    bodies: list[bytes] = []
    with patience.fail_after(30):
        async with trio.open_nursery() as nursery:

            async def receive() -> None:
                async for letter in carol.receive("trio"):
                    bodies.append(letter.body)
                    if len(bodies) == 3:
                        return

            nursery.start_soon(receive)
            for number in range(3):
                await bob.send("carol", bytes([number]), port="trio")
    assert bodies == [b"\0", b"\1", b"\2"]


def test_an_asyncio_reader_that_gives_up_loses_no_letter(mesh: Homes) -> None:
    bob = AsyncMesh(mesh["bob"])
    carol = AsyncMesh(mesh["carol"])

    async def exchange() -> bytes:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(carol.receive("asyncio")), 0.2)
        await bob.send("carol", b"late", port="asyncio")
        return (await asyncio.wait_for(anext(carol.receive("asyncio")), patience.HUNG_S)).body

    assert asyncio.run(exchange()) == b"late"


# --- kill -9 --------------------------------------------------------------------------------------


class Line:
    """A chain of three daemons, a - b - c, which a test can kill and restart."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.pids: dict[str, int] = {}
        for name in "abc":
            self.start(name)
        for dialer, listener in ("ab", "bc"):
            address = meshd("id", "--json", home=self.home(listener)).json["addresses"][0]
            assert meshd("connect", address, home=self.home(dialer)).code == 0
        until(lambda: len(Mesh(self.home("a")).nodes()) >= 3, 20)

    def home(self, name: str) -> Path:
        return self.folder / name

    def start(self, name: str) -> None:
        self.pids[name] = up(self.home(name), "--name", name)["pid"]

    def kill(self, name: str) -> None:
        os.kill(self.pids.pop(name), signal.SIGKILL)


@pytest.fixture
def line(tmp_path: Path) -> Iterator[Line]:
    daemons = Line(tmp_path)
    yield daemons
    for pid in daemons.pids.values():
        os.kill(pid, signal.SIGTERM)


@pytest.mark.long
@pytest.mark.extended
def test_letters_outlive_a_kill_of_every_daemon_on_their_path(line: Line) -> None:
    a = Mesh(line.home("a"))
    line.kill("c")
    names = [a.send("c", f"letter {n}".encode(), wait=False, stream="s") for n in range(10)]
    time.sleep(0.5)
    line.kill("b")  # b has custody of some of the letters
    line.kill("a")
    for name in "abc":
        line.start(name)
    bodies = []
    for letter in Mesh(line.home("c")).receive(wait_s=60):
        bodies.append(letter.body.decode())
        if len(bodies) == 5:
            line.kill("c")
            line.start("c")  # the letter being read is read again
        if letter.body == b"letter 9":
            break
    (last,) = Mesh(line.home("c")).read(wait_s=1.0, count=16)
    assert last.body == b"letter 9"  # read but not acknowledged; no duplicate delivery
    assert list(dict.fromkeys(bodies)) == [f"letter {n}" for n in range(10)]
    assert len(names) == 10 and len(bodies) <= 11
