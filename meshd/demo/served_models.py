"""Two demonstrations of served models, each on real daemons and through their control sockets.

`stream_demo` classifies frames over a city while satellites pass. `chat_demo` cuts a language model
over three satellites, and kills one of them in the middle of an answer.
"""

from __future__ import annotations

import statistics
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import count
from typing import Any

import msgspec
import numpy as np
import trio

from meshd.adapters.clock import parse_instant
from meshd.api.serving_schema import ServeRequest
from meshd.client import AsyncMesh
from meshd.client.connection import Client
from meshd.client.inference import Answer
from meshd.client.upload import upload
from meshd.config import Config
from meshd.contacts import ContactPlan
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.up import first_error
from meshd.demo.constellation import EPOCH, Tell, start_daemons
from meshd.demo.fleet import DaemonFleet, HeldClock, open_fleet
from meshd.examples import DIGITS
from meshd.models.package import ModelPackage, package_onnx
from meshd.sky import find_city
from meshd.workers.pool import WorkerPool
from protocols.errors import MeshError
from protocols.types import MINUTE

SPEED = 60.0
FRAMES_HZ = 25.0
HANDOVERS = 4
LASTS_NS = 50 * MINUTE
"""Mission time for which satellites are needed."""

LOADING_S = 300.0

CHAT_CITY = "London"
PROMPT = "Write a short story about a ship and the satellite above it."
TOKENS = 96
KILLED_AFTER = 32


class StreamFacts(msgspec.Struct, frozen=True):
    """The results of one run. Times are real."""

    place: str
    daemons: int
    speed: float
    frames: int
    lost: int
    accuracy: float
    satellites: tuple[str, ...]
    gaps_ms: tuple[float, ...]
    round_trip_ms: float
    """The median."""


class ChatFacts(msgspec.Struct, frozen=True):
    """An answer during which a satellite was killed, beside the same answer undisturbed."""

    text: str
    is_same_text: bool
    killed: str
    calm: dict[str, Any]
    disturbed: dict[str, Any]
    """As `meshd` in a chat completion."""


@asynccontextmanager
async def _mesh(
    config: Config, tell: Tell, choose: Callable[[ContactPlan], Collection[str]]
) -> AsyncIterator[DaemonFleet]:
    clock = HeldClock(parse_instant(EPOCH), config.speed)
    try:
        async with open_fleet(DaemonEnvironment(clock, WorkerPool())) as fleet:
            await start_daemons(fleet, config, tell, choose=choose)
            await fleet.release(clock)
            yield fleet
    except BaseExceptionGroup as group:
        raise first_error(group) from None


async def _serve(daemon: Daemon, package: ModelPackage, name: str, **where: Any) -> None:
    """Return once all replicas are loaded."""
    await trio.to_thread.run_sync(upload, Client(daemon.home), package.blobs)
    model = await daemon.api.models.serve(ServeRequest(name, **package.fields, **where))
    with trio.move_on_after(LOADING_S):
        while not model.replicas or any(row.state != "ready" for row in model.replicas):
            await trio.sleep(0.1)
            model = daemon.api.models.served_model(name)
        return
    raise MeshError("time-out", f"{name} was not loaded in {LOADING_S:g} s: {model.message}")


# --- frames ---------------------------------------------------------------------------------------


async def stream_demo(
    place: str, tell: Tell, *, ground: str = "", hand_overs: int = HANDOVERS
) -> StreamFacts:
    """With `ground` "highest" the city has one antenna. Raises MeshError "too-few-hand-overs"."""
    city = find_city(place).name
    config = Config(
        constellation="iridium",
        stations=(city,),
        epoch=EPOCH,
        speed=SPEED,
        emulate_light=True,
        ground=ground,
    )
    package = package_onnx(DIGITS / "digits.onnx")
    labels = np.load(DIGITS / "labels.npy")
    async with _mesh(config, tell, partial(_passing, city)) as fleet:
        await _serve(fleet.daemons[city], package, "digits", over=[city])
        tell(f"{city} sends {FRAMES_HZ:g} digits a second, while time runs {SPEED:g} times as fast")
        answers = await _classify(fleet.daemons[city], hand_overs, tell)
        daemons = len(fleet.daemons)
    good = [answer for answer in answers if answer.error is None]
    right = [answer.outputs["label"][0] == labels[answer.number % len(labels)] for answer in good]
    changes = [answer for answer in answers if answer.gap_ms is not None]
    return StreamFacts(
        place=city,
        daemons=daemons,
        speed=SPEED,
        frames=answers[-1].number + 1,
        lost=answers[-1].number + 1 - len(good),
        accuracy=round(float(np.mean(right)), 4),
        satellites=tuple(answer.node for answer in (answers[0], *changes)),
        gaps_ms=tuple(round(answer.gap_ms or 0, 1) for answer in changes),
        round_trip_ms=round(statistics.median(answer.round_trip_ms for answer in good), 2),
    )


def _passing(city: str, plan: ContactPlan) -> set[str]:
    contacts = plan.contacts_of(plan.index_of(city))
    return {city, *(plan.names[c.peer] for c in contacts if c.begin < plan.start + LASTS_NS)}


async def _classify(daemon: Daemon, hand_overs: int, tell: Tell) -> list[Answer]:
    images = np.load(DIGITS / "images.npy")
    answers = list[Answer]()
    end = parse_instant(EPOCH) + LASTS_NS

    async def camera() -> AsyncIterator[Any]:
        due = trio.current_time()
        for number in count():
            due = max(due + 1 / FRAMES_HZ, trio.current_time())
            await trio.sleep_until(due)
            yield images[number % len(images)]

    async with aclosing(AsyncMesh(daemon.home).infer("digits", camera())) as stream:
        async for answer in stream:
            answers.append(answer)
            if answer.gap_ms is not None or not answer.number:
                gap = "" if answer.gap_ms is None else f", after a gap of {answer.gap_ms:.1f} ms"
                tell(f"{answer.node} answers from frame {answer.number} on{gap}")
                hand_overs -= answer.gap_ms is not None
            if not hand_overs:
                return answers
            if daemon.context.clock.now() > end:
                break
    message = "too few satellites have served the model in time; is this computer busy?"
    raise MeshError("too-few-hand-overs", message)


# --- chat -----------------------------------------------------------------------------------------


async def chat_demo(package: ModelPackage, tell: Tell) -> ChatFacts:
    """`package` has three stages."""
    config = Config(constellation="iridium", stations=(CHAT_CITY,), epoch=EPOCH, emulate_light=True)
    chain: list[str] = []

    def choose(plan: ContactPlan) -> list[str]:
        chain.extend(_three_satellites(plan))
        return [CHAT_CITY, *chain]

    async with _mesh(config, tell, choose) as fleet:
        city = fleet.daemons[CHAT_CITY]
        victim = chain[1]
        await _serve(city, package, "chat", on=chain)
        tell(f"its stages are on {' > '.join(chain)}, each with a spare on another of them")
        calm_text, calm = await trio.to_thread.run_sync(ask_chat, Client(city.home), lambda: None)
        tell(f"{CHAT_CITY} has an answer to: {PROMPT}")

        def kill() -> None:
            """As in orbit, it says no goodbye: its links fall silent."""
            fleet.shared.laboratory.faults.add(frozenset({fleet.daemons[victim].context.me}))
            fleet.kill(victim)
            tell(f"it asks again; after {KILLED_AFTER} tokens {victim} is killed")

        in_the_middle = partial(trio.from_thread.run_sync, kill)
        text, disturbed = await trio.to_thread.run_sync(ask_chat, Client(city.home), in_the_middle)
    return ChatFacts(text, text == calm_text, victim, calm, disturbed)


def _three_satellites(plan: ContactPlan) -> list[str]:
    """The satellite that stays longest over the city, and its two nearest lasting neighbours."""
    now = parse_instant(EPOCH)
    overhead = (c for c in plan.contacts_of(plan.index_of(CHAT_CITY)) if c.begin <= now < c.finish)
    first = max(overhead, key=lambda contact: contact.finish).peer
    lasting = (c for c in plan.contacts_of(first) if c.begin <= now and c.finish > now + 5 * MINUTE)
    peers = [contact.peer for contact in lasting if contact.peer < plan.index_of(CHAT_CITY)]
    peers.sort(key=lambda peer: plan.light_time_ns(first, peer, now))
    return [plan.names[site] for site in (first, *peers[:2])]


def ask_chat(client: Client, in_the_middle: Callable[[], object]) -> tuple[str, dict[str, Any]]:
    """The text of an answer, and its speed."""
    messages = [{"role": "user", "content": PROMPT}]
    text = ""
    request = {"model": "chat", "messages": messages, "max_tokens": TOKENS, "temperature": 0}
    events = client.server_events("/v1/chat/completions", **request, stream=True)
    for number, data in enumerate(events):
        chunk = msgspec.json.decode(data)
        if "error" in chunk:
            raise MeshError(chunk["error"]["code"], chunk["error"]["message"])
        if "meshd" in chunk:
            return text, chunk["meshd"]
        text += chunk["choices"][0]["delta"]["content"]
        if number == KILLED_AFTER:
            in_the_middle()
    raise MeshError("daemon-gone", "the daemon ended before the answer")
