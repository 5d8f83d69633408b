"""A user's own HTTP server as a served model, on real daemons in the default sandbox."""

import socket
from collections import Counter

import httpx
import pytest
import trio

from meshd.apps.serving.servers import replica
from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.support import KernelSupport, kernel_support
from tests.apps.serving.own_servers import open_fleet
from tests.apps.serving.serving_daemons import silence
from tests.daemon.conftest import until

pytestmark = pytest.mark.long

SECRET = "swordfish-0451"


async def counts_of(fleet, name):
    return (await fleet.http.get(f"/models/{name}/counts")).json()


async def test_requests_reach_the_server_unchanged_but_for_the_key(tmp_path, capfd):
    async with open_fleet(tmp_path, "a") as fleet:
        http = fleet.http
        await fleet.serve("chat", "one", secrets={"TOKEN": SECRET})
        assert await fleet.ask("chat") == "one"  # It waits for the server to become healthy.
        assert await fleet.ask("chat", unframed=True) == "one"

        echo = await http.put("/models/chat/a%2Fb?x=%20", content=b"hello", headers={"X-Own": "1"})
        seen = echo.json()
        assert (echo.status_code, seen["path"], seen["body"]) == (201, "/a%2Fb?x=%20", "hello")
        assert seen["headers"]["x-own"] == "1" and "authorization" not in seen["headers"]
        assert seen["headers"]["x-forwarded-prefix"] == "/models/chat"
        assert "[DONE]" in (await http.post("/v1/responses", json={"model": "chat"})).text
        assert [each["id"] for each in (await http.get("/v1/models")).json()["data"]] == ["chat"]

        begun = (await counts_of(fleet, "chat"))["begun"]
        for path in ("/models/chat/v1/completions", "/v1/responses"):
            for header, status in (("Authorization", 401), ("Origin", 403)):
                refused = await http.post(path, json={"model": "chat"}, headers={header: "wrong"})
                assert refused.status_code == status
        assert (await http.get("/models/other/health")).status_code == 404
        assert (await http.post("/v1/responses", json={"model": "other"})).status_code == 404
        assert (await http.post("/v1/jobs", json={"model": "chat"})).status_code == 403
        assert (await counts_of(fleet, "chat"))["begun"] == begun

        endless = {"model": "chat", "max_tokens": 10**6}
        async with http.stream("POST", "/v1/chat/completions", json=endless) as response:
            lines = response.aiter_lines()
            assert "one0" in await anext(lines)
            await lines.aclose()
        while not (await counts_of(fleet, "chat"))["left"]:  # noqa: ASYNC110
            await trio.sleep(0.05)

        brief = {"model": "chat", "max_tokens": 1, "token_s": 0}
        for _ in range(20):  # OpenAI's client, too, leaves without reading the end of the body.
            async with http.stream("POST", "/v1/chat/completions", json=brief):
                pass
        assert "Traceback" not in capfd.readouterr().err

        await until(lambda: fleet.models.logs("chat"))
        [log] = fleet.models.logs("chat")
        assert (log.node_name, log.text) == ("a", "version one has the token ***\n")
        assert SECRET not in repr(fleet.models.served_model("chat"))


async def test_updates_lose_no_request_and_an_unhealthy_one_is_rolled_back(tmp_path):
    async with open_fleet(tmp_path, "a") as fleet:
        fixed = {"port": "8000", "settings": {"http_port": 8000}}
        await fleet.serve("chat", "one", secrets={"TOKEN": SECRET}, **fixed)
        versions = Counter([await fleet.ask("chat")])
        is_done = False

        async def ask_steadily(tokens):
            while not is_done:
                versions[await fleet.ask("chat", max_tokens=tokens)] += 1

        async with trio.open_nursery() as clients:
            for tokens in (3, 20, 100):
                clients.start_soon(ask_steadily, tokens)
            ordered = await fleet.update("chat", "two", secrets={"TOKEN": None}, **fixed)
            assert [change.split()[:2] for change in ordered.changes] == [["program", "changed"]]
            await until(lambda: versions["two"])
            await fleet.update("chat", "sick", settings={"start_timeout_s": 2})
            await until(lambda: fleet.models.served_model("chat").rolled_back, 30)
            is_done = True
        assert versions.keys() == {"one", "two"}
        assert "within 2 s" in fleet.models.served_model("chat").update_message
        logs = {log.version: log.text for log in fleet.models.logs("chat")}
        assert logs[2] == "version two has the token ***\n" and "sick" in logs[3]


@pytest.mark.parametrize("namespace", ["mount", "user", None])
async def test_a_server_reaches_nothing_and_shares_no_port(tmp_path, monkeypatch, namespace):
    support = kernel_support()
    if support.obstacle or namespace not in (None, support.namespace, support.namespace and "user"):
        pytest.skip("this machine lacks such a sandbox")
    monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(namespace, "forbidden"))
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        port = neighbour.getsockname()[1]
        async with open_fleet(tmp_path, "a") as fleet:
            await fleet.serve("assigned", "one")
            await fleet.serve("fixed", "two", port=str(port), settings={"http_port": port})
            assert (await fleet.ask("assigned"), await fleet.ask("fixed")) == ("one", "two")
            done = (await fleet.http.get(f"/models/assigned/try/{port}")).json()
        assert done == (["bind", "listen", "udp"] if namespace else [])
        neighbour.setblocking(False)
        with pytest.raises(BlockingIOError):
            neighbour.accept()


async def test_without_a_sandbox_a_server_never_takes_another_for_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(None, "a Mac", "a Mac"))
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        port = neighbour.getsockname()[1]
        async with open_fleet(tmp_path, "a", sandbox="off") as fleet:
            await fleet.serve("assigned", "one")
            await fleet.serve("fixed", "two", port=str(port), settings={"http_port": port})
            assert await fleet.ask("assigned") == "one"
            await until(lambda: "is not free" in fleet.output("fixed"))


async def test_a_stopped_server_finishes_its_answer_and_leaves_nothing(tmp_path):
    async with open_fleet(tmp_path, "a") as fleet:
        await fleet.serve("chat", "one")
        request = {"model": "chat", "max_tokens": 50}
        async with fleet.http.stream("POST", "/v1/chat/completions", json=request) as response:
            await fleet.models.stop_serving("chat")
            assert (await response.aread()).count(b"data:") == 51
        host = fleet.group.fleet.daemons["a"]
        await until(lambda: not host.api.models.replica_controllers())
        assert not list((host.home / "residents").iterdir())


async def test_a_crash_never_looks_complete_and_repeats_only_what_has_not_begun(tmp_path):
    async with open_fleet(tmp_path, "a", "b") as fleet:
        for name, repeat in (("framed", True), ("unframed", True), ("once", False)):
            await fleet.serve(name, "one", replicas=2, settings={"repeat": repeat})
        for name in ("framed", "unframed", "once"):
            await fleet.until_ready(name, 2)

        for name in ("framed", "unframed"):
            with pytest.raises(httpx.RemoteProtocolError):
                await fleet.ask(name, crash_after=2, unframed=name == "unframed")
            assert await fleet.ask(name) == "one"
            assert (await counts_of(fleet, name))["begun"] == 1

        with pytest.raises(httpx.HTTPStatusError) as lost:
            await fleet.ask("once", crash_after=0)
        assert lost.value.response.status_code == 502
        await until(lambda: "exit code 3" in fleet.output("once"))
        assert (await counts_of(fleet, "once"))["begun"] == 0


async def test_requests_take_turns_and_avoid_a_sick_server_and_a_dead_node(tmp_path, monkeypatch):
    monkeypatch.setattr(replica, "CHECK_S", 0.2)
    async with open_fleet(tmp_path, "a", "b", "c") as fleet:
        await fleet.serve("chat", "one", replicas=3)
        await fleet.until_ready("chat", 3)
        await fleet.ask("chat")
        for _ in range(5):
            await fleet.ask("chat", max_tokens=1)
        assert [(await counts_of(fleet, "chat"))["begun"] for _ in range(3)] == [2, 2, 2]

        await fleet.http.put("/models/chat/sick")
        await until(lambda: "the status 503" in fleet.output("chat"))
        rows = fleet.models.served_model("chat").replicas
        silence(fleet.group, next(row.node_name for row in rows if row.state == "ready"))
        assert {await fleet.ask("chat", max_tokens=1) for _ in range(4)} == {"one"}
