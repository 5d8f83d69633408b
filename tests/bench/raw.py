"""Measures the throughput of a raw py-libp2p stream, as the baseline for blob transfers.

The stream crosses one connection, or several with relays that only copy bytes. Each end and each
relay is a process: `python -m tests.bench.raw listen MB`, `relay MB ADDRESS` or `write MB ADDRESS`.
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from typing import Any

import trio

import meshd.host.adapters.libp2p  # noqa: F401 (on Python 3.14, libp2p needs its import hook)
from tests.bench.measure import ROOT

RAW_MB = 96
"""Amount of data sent in one measurement, in MiB."""

WRITE_BYTES = 65_536
"""Size of each write. A raw stream is fastest at this size, and far slower below it."""

PROTOCOL = "/raw/1.0.0"
"""The libp2p protocol id of the benchmark's stream."""

DONE = b"all"
"""The reply with which the receiver confirms that it has read everything."""


def raw_mb_s(hops: int) -> float:
    """Return the throughput in MB/s of a stream over `hops` Noise and yamux connections."""
    with ExitStack() as stack:
        address = ""
        for hop in range(hops):
            role = ["relay", str(RAW_MB), address] if hop else ["listen", str(RAW_MB)]
            process = stack.enter_context(_process(role))
            stack.callback(process.kill)
            assert process.stdout is not None
            address = process.stdout.readline().strip()
        with _process(["write", str(RAW_MB), address]) as writer:
            return float(writer.communicate()[0])


def _process(role: list[str]) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "tests.bench.raw", *role]
    return subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)


# --- processes ----------------------------------------------------------------------------------


def _host() -> Any:
    from libp2p import new_host
    from libp2p.crypto.ed25519 import create_new_key_pair
    from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
    from libp2p.custom_types import TProtocol
    from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
    from libp2p.security.noise.transport import Transport
    from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
    from libp2p.stream_muxer.yamux.yamux import Yamux

    keys = create_new_key_pair()
    noise = Transport(keys, create_new_x25519_key_pair().private_key)
    return new_host(key_pair=keys, sec_opt={NOISE: noise}, muxer_opt={TProtocol(YAMUX): Yamux})


async def _stream_to(host: Any, address: str) -> Any:
    from libp2p.peer.peerinfo import info_from_p2p_addr
    from multiaddr import Multiaddr

    peer = info_from_p2p_addr(Multiaddr(address))
    await host.connect(peer)
    return await host.new_stream(peer.peer_id, [PROTOCOL])


async def serve(megabytes: int, onward: str) -> None:
    """Receive a stream and confirm its end, or relay it to the address `onward` if one is given."""
    from multiaddr import Multiaddr

    host = _host()

    async def handle_stream(stream: Any) -> None:
        next_stream = await _stream_to(host, onward) if onward else None
        remaining = megabytes << 20
        while remaining > 0:
            data = await stream.read(WRITE_BYTES)
            remaining -= len(data)
            if next_stream is not None:
                await next_stream.write(data)
        await stream.write(DONE if next_stream is None else await next_stream.read(len(DONE)))

    host.set_stream_handler(PROTOCOL, handle_stream)
    async with host.run([Multiaddr("/ip4/127.0.0.1/tcp/0")]):
        print(host.get_addrs()[0], flush=True)  # noqa: T201 - read by the bench
        await trio.sleep_forever()


async def write(megabytes: int, address: str) -> None:
    """Send a stream to `address`, print the throughput in MB/s, and exit the process."""
    from multiaddr import Multiaddr

    host = _host()
    async with host.run([Multiaddr("/ip4/127.0.0.1/tcp/0")]):
        stream = await _stream_to(host, address)
        data = os.urandom(WRITE_BYTES)
        started = time.perf_counter()
        for _ in range((megabytes << 20) // WRITE_BYTES):
            await stream.write(data)
        assert await stream.read(len(DONE)) == DONE
        elapsed_s = time.perf_counter() - started
        print((megabytes << 20) / 1e6 / elapsed_s, flush=True)  # noqa: T201 - read by the bench
        os._exit(0)  # A clean shutdown would double the run time.


if __name__ == "__main__":
    role, amount, *relay_address = sys.argv[1:]
    if role == "write":
        trio.run(write, int(amount), *relay_address)
    else:
        trio.run(serve, int(amount), "".join(relay_address))
