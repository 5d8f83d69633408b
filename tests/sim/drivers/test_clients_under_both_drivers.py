"""One suite for `Mesh` and `AsyncMesh`, on simulated nodes and on real daemons.

The tests share one mesh for each driver. Each names the methods that it covers, and fails unless it
calls them.
"""

import inspect
import random
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from itertools import count, islice

import pytest

from meshd.client import AsyncMesh, Job, Mesh, MeshError, Placement
from sim import Simulation
from sim.scenario.errors import Unsupported

pytestmark = pytest.mark.long

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "20m"}

REFUSED = {
    "connect": ("/ip4/127.0.0.1/tcp/1",),
    "disconnect": ("b",),
    "executor": (),
    "frame_channel": (1, False),
    "infer": ("model", []),
}
"""The methods that simulated nodes refuse, with arguments. Other suites test them on daemons."""

COVERED: set[str] = set()

_numbers = count()


class Caller:
    """Gives both clients one interface, and notes which of their methods are called.

    Every call is awaited. One that streams returns a list, of at most `first` items.
    """

    def __init__(self, client: Mesh | AsyncMesh) -> None:
        self.client = client
        self.called: set[str] = set()

    def __getattr__(self, name: str):
        return partial(self._call, name)

    async def _call(self, name: str, /, *arguments, first: int | None = None, **options):
        self.called.add(name)
        member = getattr(self.client, name)
        result = member(*arguments, **options) if callable(member) else member
        if inspect.isasyncgen(result):
            items = []
            async with aclosing(result):
                async for item in result:
                    items.append(item)
                    if len(items) == first:
                        break
            return items
        if isinstance(result, Iterator):
            return list(islice(result, first))
        return await result if inspect.isawaitable(result) else result


def run_at_a(mesh: Simulation, kind: type, program) -> None:
    """Run a coroutine function with a `Caller` of node a, and raise what it raises."""
    if kind is Mesh:
        with pytest.raises(StopIteration):  # A blocking client never suspends the coroutine.
            program(Caller(mesh.client("a"))).send(None)
        return
    ends = []

    async def spawned(client: AsyncMesh) -> None:
        try:
            ends.append(await program(Caller(client)))
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - raised below
            ends.append(error)

    mesh.spawn("a", spawned)
    while not ends:
        mesh.run_for(0.1)
    if ends[0] is not None:
        raise ends[0]


def covers(*methods: str):
    """Turn `check(a, name, folder)` into a test of both clients. `name` is unused in the mesh."""
    COVERED.update(methods)

    def decorate(check):
        @pytest.mark.parametrize("kind", [Mesh, AsyncMesh])
        def test(pair, kind, tmp_path):
            async def program(a: Caller) -> None:
                await check(a, f"t{next(_numbers)}", tmp_path)
                assert a.called >= set(methods)

            run_at_a(pair, kind, program)

        return test

    return decorate


async def echo(client: AsyncMesh) -> None:
    """Return each letter reversed to the port that its stream names."""
    async for letter in client.receive("echo"):
        await client.send(letter.name, letter.body[::-1], port=letter.stream)


async def camera(client: AsyncMesh) -> None:
    """Publish each letter under the name of its stream, and then reply to that port."""
    async for letter in client.receive("camera"):
        await client.publish(f"{letter.stream}/picture", letter.body)
        await client.send(letter.name, b"", port=letter.stream)


@pytest.fixture(scope="module", params=["heap", "real"])
def pair(request):
    with Simulation(PAIR, driver=request.param, allow_commands=True) as mesh:
        while sum(bool(node["slots"]) for node in mesh.client("a").nodes()) < 2:
            mesh.run_for(0.1)
        mesh.spawn("b", echo)
        mesh.spawn("b", camera)
        yield mesh


def on_b(script: str, **keys) -> Job:
    return Job(command=["sh", "-c", script], placement=Placement(nodes=["b"]), guardians=1, **keys)


@covers("status", "nodes", "peers", "ping", "route", "events")
async def test_a_node_describes_itself_and_its_links(a, name, folder):
    status = await a.status()
    assert (status["name"], status["peers"], status["store"]) == ("a", 1, "ok")
    assert [node["name"] for node in await a.nodes()] == ["a", "b"]
    (before,) = await a.peers()
    assert (await a.ping("b"))["name"] == before["name"] == "b"
    (after,) = await a.peers()
    for counter in ("frames_in", "frames_out", "received_bytes", "sent_bytes"):
        assert after[counter] > before[counter] > 0
    assert (after["since"], after["direction"]) == (before["since"], before["direction"])
    assert (await a.route("a", "b"))["hops"] == 1
    assert all("event" in row for row in await a.events())


@covers("remove_letter")
async def test_a_letter_is_removed_by_its_number_only_once(a, name, folder):
    await a.send("b", b"one", port="echo", stream=name, urgent=True)
    (letter,) = await a.read(name, wait_s=170)
    await a.remove_letter(letter.number)
    assert await a.read(name) == []
    for number, code in ((letter.number, "unknown-letter"), (-1, "bad-request")):
        with pytest.raises(MeshError) as refusal:
            await a.remove_letter(number)
        assert refusal.value.code == code


@covers("send", "read", "take", "receive")
async def test_letters_carry_their_bytes(a, name, folder):
    await a.send("b", b"\x00one\xff", port="echo", stream=name)
    (letter,) = await a.read(name, wait_s=170)
    assert (letter.name, letter.body) == ("b", b"\xffeno\x00")
    await a.take(letter)
    assert await a.receive(name, wait_s=0) == []
    await a.send("b", b"two", port="echo", stream=name, wait=False)
    assert [letter.body for letter in await a.receive(name, first=1)] == [b"owt"]
    with pytest.raises(MeshError) as refusal:
        await a.send("nobody", b"")
    assert refusal.value.code == "unknown-node"


@covers("receive_one")
async def test_each_reply_is_read_once(a, name, folder):
    for question in (b"one", b"two"):
        await a.send("b", question, port="echo", stream=name)
        assert (await a.receive_one(name, wait_s=600)).body == question[::-1]
    with pytest.raises(MeshError, match=f"port '{name}' within 0.05 s") as refusal:
        await a.receive_one(name, wait_s=0.05)
    assert refusal.value.code == "time-out"


@covers("letter")
async def test_a_sender_can_ask_what_became_of_a_letter(a, name, folder):
    letter = await a.send("b", b"", port=name, wait=False, warn=pytest.fail)
    delivered = await a.letter(letter, wait_s=170)
    assert delivered["state"] == "delivered"
    assert await a.letter("not sent?") == delivered | {"letter": "not sent?", "state": "unknown"}
    with pytest.raises(MeshError, match="no letter's id"):
        await a.letter("")


@covers("folder")
async def test_a_program_finds_its_files_again(a, name, folder):
    (await a.folder() / name).write_text("kept")
    assert (await a.folder() / name).read_text() == "kept"


@covers("position", "contacts")
async def test_a_node_without_a_site_says_so(a, name, folder):
    for ask in (a.position, a.contacts):
        with pytest.raises(MeshError, match="no orbit") as refusal:
            await ask()
        assert refusal.value.code == "no-site"


@covers("submit", "wait", "result", "save_result", "logs", "outputs", "job", "jobs", "remove_job")
async def test_a_job_moves_large_blobs_both_ways(a, name, folder):
    (folder / "in").write_bytes(data := random.Random(name).randbytes(600_000))
    job = await a.submit(on_b("cat; echo note >&2; echo 1 >out/x", input="in"), folder=folder)
    assert (await a.wait(job))["status"] == (await a.job(job))["status"] == "completed"
    assert await a.result(job) == [data]
    assert [path.read_bytes() for path in await a.save_result(job, folder / "all")] == [data]
    assert "note" in str(await a.logs(job))
    assert [path.read_text() for path in await a.outputs(job, folder / "out")] == ["1\n"]
    assert job in [row["job"] for row in await a.jobs()]
    await a.remove_job(job)
    assert job not in [row["job"] for row in await a.jobs()]


@covers("values")
async def test_a_function_returns_its_values(a, name, folder):
    assert await a.values(await a.submit(Job(function=abs, items=[-7], guardians=1))) == [7]


@covers("cancel", "retry", "partial_result")
async def test_a_cancelled_job_can_be_retried(a, name, folder):
    job = await a.submit(on_b("sleep 50", estimate_s=50))
    await a.cancel(job)
    assert (await a.wait(job))["status"] == "cancelled"
    assert not any((await a.partial_result(job)).values())
    await a.retry(job)
    assert (await a.job(job))["status"] == "running"
    await a.cancel(job)


@covers("publish", "files", "save_blob", "run", "unpublish")
async def test_a_job_reads_the_published_files_of_all_nodes(a, name, folder):
    await a.publish(f"{name}/own", b"abc")
    await a.send("b", b"xyz", port="camera", stream=name)
    await a.read(name, wait_s=170)
    while len(files := (await a.files(f"{name}/*"))["files"]) < 2:
        await a.read("silence", wait_s=0.1)
    assert [file["node_name"] for file in files] == ["a", "b"]
    assert await a.save_blob(files[1]["cid"], folder / "far", node="b") == 3
    assert (folder / "far").read_bytes() == b"xyz"
    job = Job(command=["tr", "a-z", "A-Z"], published=f"{name}/*", guardians=1)
    assert await a.run(job) == [b"ABC", b"XYZ"]
    assert [file["name"] for file in await a.unpublish(f"{name}/*")] == [f"{name}/own"]


@covers("start_standing", "follow", "stop_standing")
async def test_a_standing_job_takes_each_file(a, name, folder):
    job = Job(command=["tr", "a-z", "A-Z"])
    await a.start_standing(name, job, f"{name}/*", ["b"], existing=True)
    await a.send("b", b"abc", port="camera", stream=name)
    assert [row["data"] for row in await a.follow(name, first=1)] == [b"ABC"]
    await a.stop_standing(name)


@covers("diff", "apply")
async def test_a_project_is_applied_once(a, name, folder):
    table = f'[tool.meshd.standing.{name}]\nprogram = ["wc"]\npublished = "{name}/*"\non = "b"\n'
    (folder / "pyproject.toml").write_text(table)
    for call in (a.diff, a.apply):
        assert [item["action"] for item in (await call(folder))["items"]] == ["start"]
    assert not (await a.apply(folder))["changed"]
    await a.stop_standing(name)


RESIDENT = """
import os

async def main(client):
    print("version", os.environ["VERSION"], flush=True)
    await client.send("a", str(await client.heartbeat()).encode(), port=os.environ["PORT"])
    async for _ in client.receive(os.environ["PORT"]):
        pass
"""


@covers(
    "start_resident",
    "update_resident",
    "resident",
    "residents",
    "resident_logs",
    "resident_history",
    "revert_resident",
    "heartbeat",
    "exec_resident",
    "stop_resident",
    "remove_resident",
)
async def test_a_resident_program_is_started_updated_and_removed(a, name, folder):
    async def reach(status: str) -> None:
        for _ in range(600):
            if (summary := await a.resident(name))["status"] == status:
                return
            await a.read("silence", wait_s=0.1)
        pytest.fail(f"it is not {status}: {summary}")

    (folder / "onboard.py").write_text(RESIDENT)
    options = {"files": ["onboard.py"], "folder": folder, "healthy_after_s": 1, "warn": pytest.fail}
    for version, order in enumerate((a.start_resident, a.update_resident), 1):
        env = {"VERSION": str(version), "PORT": name}
        assert (await order(name, "onboard:main", on="b*", env=env, **options))[
            "version"
        ] == version
        (letter,) = await a.read(name, wait_s=60)
        assert (letter.name, letter.body) == ("b", b"True")
        await a.take(letter)
        await reach("running")
    assert await a.heartbeat() is False
    await a.stop_resident(name)
    await reach("stopped")
    job = await a.exec_resident(name, ["sh", "-c", "cd $MESHD_FOLDER; echo 1 >n; cat n"], on="b")
    await a.wait(job)
    assert await a.result(job) == [b"1\n"]
    assert "version 2" in (await a.resident_logs(name, "b"))[0]["log"]
    assert name in [row["name"] for row in await a.residents()]
    assert (await a.revert_resident(name, 1))["env"]["VERSION"] == "1"
    assert [each["version"] for each in await a.resident_history(name)] == [1, 2, 3]
    await a.take(*await a.read(name, wait_s=60))
    await a.stop_resident(name)
    await a.remove_resident(name)
    assert name not in [row["name"] for row in await a.residents() if row["status"] != "removing"]


@covers("start_service", "ask_service", "service", "services", "stop_service", "remove_service")
async def test_a_service_keeps_its_state(a, name, folder):
    script = "read sum; for each; do sum=$((sum + each)); done; echo $((sum))"
    await a.start_service(name, Job(command=["sh", "-c", script, "sum"]), every_s=600)
    assert [int((await a.ask_service(name, text))["text"]) for text in ("40", "2")] == [40, 42]
    assert name in [row["service"] for row in await a.services()]
    await a.stop_service(name)
    assert (await a.service(name))["status"] == "stopped"
    await a.remove_service(name)
    assert name not in [row["service"] for row in await a.services()]


@covers("update_service", "service_logs", "service_state")
async def test_a_service_outlives_its_program(a, name, folder):
    state = "€".encode() * 1_000
    first = Job(command=["sh", "-c", "cat", "sh"], env={"WORD": "kept"})
    await a.start_service(name, first, every_s=600, state=state)
    answer = await a.ask_service(name, "x", whole=True)
    assert (answer["text"], answer["is_cut"], answer["data"]) == ("€" * 333, True, state)
    assert "data" not in await a.ask_service(name, "x", out=folder / "answer")
    assert (folder / "answer").read_bytes() == state
    script = 'cat; for each; do echo "$WORD $each" | tee -a "$MESHD_ANSWERS" >&2; done'
    updated = await a.update_service(name, Job(command=["sh", "-c", script, "sh"]))
    assert (updated["updates"], updated["warnings"]) == (1, [])
    answer = await a.ask_service(name, "y")
    assert (answer["text"], answer["is_cut"]) == ("kept y", False)
    assert (await a.service_logs(name))[-1]["stderr"].strip() == "kept y"
    await a.stop_service(name)
    await a.service_state(name, folder / "saved")
    assert (await a.service_state(name))["data"] == (folder / "saved").read_bytes() == state


@pytest.mark.parametrize("kind", [Mesh, AsyncMesh])
def test_simulated_nodes_refuse_the_rest_with_the_remedy(kind):
    async def program(a: Caller) -> None:
        for name in filter(partial(hasattr, kind), REFUSED):
            with pytest.raises(Unsupported, match='driver="real"'):
                await getattr(a, name)(*REFUSED[name])

    with Simulation(PAIR) as mesh:
        run_at_a(mesh, kind, program)


def test_every_public_method_is_covered_or_refused():
    public = {name for kind in (Mesh, AsyncMesh) for name in dir(kind) if not name.startswith("_")}
    assert public == COVERED ^ set(REFUSED)
