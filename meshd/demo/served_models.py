"""Two demos of model serving, which run real daemons and use them through their control sockets.

`stream_demo` classifies a stream of images above a city while satellites pass. `chat_demo` splits a
language model across three satellites, and kills one of them in the middle of a response.
"""

import statistics
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from itertools import count
from typing import Any

import msgspec
import numpy as np
import trio

from meshd.apps.serving.models.package import ModelPackage, package_onnx
from meshd.apps.serving.models_api import ModelsApi
from meshd.apps.serving.schema import ServeRequest
from meshd.client import AsyncMesh
from meshd.client.connection import Client
from meshd.client.inference import Answer
from meshd.client.upload import upload
from meshd.daemon.daemon import Daemon
from meshd.demo.constellation import EPOCH, Tell, running_fleet
from meshd.examples import DIGITS
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan
from meshd.orbits.sky import find_city
from protocols.errors import MeshError
from protocols.types import MINUTE

SPEED = 60.0
"""Speed of the mission clock in the streaming demo, as a multiple of real time."""

FRAMES_HZ = 25.0
"""Number of images that the streaming demo sends per second of real time."""

HANDOVERS = 4
"""Default number of handovers between satellites after which the streaming demo ends."""

LASTS_NS = 50 * MINUTE
"""Mission time that the streaming demo may take. Only satellites in view by then get a daemon."""

LOADING_S = 300.0
"""Timeout, in real time, for all replicas of a demo's model to load."""

CHAT_CITY = "London"
"""The ground station from which the chat demo sends its requests."""

PROMPT = "Write a short story about a ship and the satellite above it."
"""The prompt that the chat demo sends to the language model."""

TOKENS = 96
"""Maximum number of tokens in each response of the chat demo."""

KILLED_AFTER = 32
"""Number of streamed tokens after which the chat demo kills a satellite."""


class StreamFacts(msgspec.Struct, frozen=True):
    """The measurements from one run of the streaming demo. All times are real time."""

    place: str
    daemons: int
    speed: float
    frames: int
    lost: int
    """Number of frames that got an error or no response."""
    accuracy: float
    satellites: tuple[str, ...]
    """The names of the satellites that served the model, in order."""
    gaps_ms: tuple[float, ...]
    """The extra latency of the first response from the new satellite, for each handover."""
    round_trip_ms: float
    """The median round-trip time of the frames that were answered successfully."""


class ChatFacts(msgspec.Struct, frozen=True):
    """The result of the chat demo, which compares responses with and without a satellite
    failure.
    """

    text: str
    """The text of the response during which the satellite was killed."""
    is_same_text: bool
    """Whether that response is identical to the one generated without a failure."""
    killed: str
    calm: dict[str, Any]
    """Statistics of the response without a failure, from the chat completion's `meshd` field."""
    disturbed: dict[str, Any]
    """Statistics of the response with the failure, from the chat completion's `meshd` field."""


async def _serve(daemon: Daemon, package: ModelPackage, name: str, **where: Any) -> None:
    """Upload and serve a model on a daemon, and wait until all of its replicas are ready.

    Args:
        where: The placement fields of the `ServeRequest`, such as `over` or `on`.

    Raises:
        MeshError: "time-out" if the replicas are not ready within `LOADING_S`.
    """
    await trio.to_thread.run_sync(upload, Client(daemon.home), package.blobs)
    model = await daemon.api.applications.get(ModelsApi).serve(
        ServeRequest(name, **package.fields, **where)
    )
    with trio.move_on_after(LOADING_S):
        while not model.replicas or any(row.state != "ready" for row in model.replicas):
            await trio.sleep(0.1)
            model = daemon.api.applications.get(ModelsApi).served_model(name)
        return
    raise MeshError("time-out", f"{name} was not loaded in {LOADING_S:g} s: {model.message}")


# --- frames ---------------------------------------------------------------------------------------


async def stream_demo(
    place: str, tell: Tell, *, ground: str = "", handovers: int = HANDOVERS
) -> StreamFacts:
    """Stream digit images to a model served above a city, and measure the effect of handovers.

    Args:
        place: The name of the city.
        tell: Callback for lines of progress.
        ground: The policy for ground links. With "highest", the city has only one antenna.
        handovers: The number of handovers after which the demo ends.

    Raises:
        MeshError: "too-few-hand-overs" if they do not all happen within `LASTS_NS`.
    """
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
    async with running_fleet(config, tell, partial(_passing, city)) as fleet:
        await _serve(fleet.daemons[city], package, "digits", over=[city])
        tell(f"{city} sends {FRAMES_HZ:g} digits a second, while time runs {SPEED:g} times as fast")
        answers = await _classify(fleet.daemons[city], handovers, tell)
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
    """Return the names of the city and of all satellites that link to it during the demo."""
    contacts = plan.contacts_of(plan.index_of(city))
    return {city, *(plan.names[c.peer] for c in contacts if c.begin < plan.start + LASTS_NS)}


async def _classify(daemon: Daemon, handovers: int, tell: Tell) -> list[Answer]:
    """Stream images to the model until the given number of handovers, and return the responses."""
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
                handovers -= answer.gap_ms is not None
            if not handovers:
                return answers
            if daemon.context.clock.now() > end:
                break
    message = "too few handovers happened before the demo's time ran out; is this computer busy?"
    raise MeshError("too-few-hand-overs", message)


# --- chat -----------------------------------------------------------------------------------------


async def chat_demo(package: ModelPackage, tell: Tell) -> ChatFacts:
    """Generate the same response twice, and kill a satellite in the middle of the second one.

    Args:
        package: A language model that is split into three stages, one for each satellite.
        tell: Callback for lines of progress.
    """
    config = Config(constellation="iridium", stations=(CHAT_CITY,), epoch=EPOCH, emulate_light=True)
    chain: list[str] = []

    def choose(plan: ContactPlan) -> list[str]:
        chain.extend(_three_satellites(plan))
        return [CHAT_CITY, *chain]

    async with running_fleet(config, tell, choose) as fleet:
        city = fleet.daemons[CHAT_CITY]
        victim = chain[1]
        await _serve(city, package, "chat", on=chain)
        tell(f"its stages are on {' > '.join(chain)}, each with a standby on another of them")
        calm_text, calm = await trio.to_thread.run_sync(ask_chat, Client(city.home), lambda: None)
        tell(f"{CHAT_CITY} has an answer to: {PROMPT}")

        def kill() -> None:
            """Kill the satellite as if it failed in orbit: its links go silent without closing."""
            fleet.shared.laboratory.cut_off(fleet.daemons[victim].context.me)
            fleet.kill(victim)
            tell(f"it asks again; after {KILLED_AFTER} tokens {victim} is killed")

        in_the_middle = partial(trio.from_thread.run_sync, kill)
        text, disturbed = await trio.to_thread.run_sync(ask_chat, Client(city.home), in_the_middle)
    return ChatFacts(text, text == calm_text, victim, calm, disturbed)


def _three_satellites(plan: ContactPlan) -> list[str]:
    """Choose the satellites for the model's three stages.

    They are the satellite that stays in view of the city longest, and its two nearest neighbours
    among those that stay linked to it for more than five minutes.
    """
    now = parse_instant(EPOCH)
    overhead = (c for c in plan.contacts_of(plan.index_of(CHAT_CITY)) if c.begin <= now < c.finish)
    first = max(overhead, key=lambda contact: contact.finish).peer
    lasting = (c for c in plan.contacts_of(first) if c.begin <= now and c.finish > now + 5 * MINUTE)
    peers = [contact.peer for contact in lasting if contact.peer < plan.index_of(CHAT_CITY)]
    peers.sort(key=lambda peer: plan.light_time_ns(first, peer, now))
    return [plan.names[site] for site in (first, *peers[:2])]


def ask_chat(client: Client, in_the_middle: Callable[[], object]) -> tuple[str, dict[str, Any]]:
    """Request a streamed chat completion for `PROMPT`, and return its text and statistics.

    Args:
        client: The connection to the daemon that receives the request.
        in_the_middle: A function that is called once, after `KILLED_AFTER` tokens.

    Raises:
        MeshError: If the daemon reports an error or stops before the response is complete.
    """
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
    raise MeshError("daemon-gone", "the daemon stopped before the response was complete")
