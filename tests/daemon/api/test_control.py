"""Tests of the control socket: its file, its error responses and its handling of bad requests."""

import json
import re
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
import trio.testing

from meshd.client.connection import Client
from meshd.daemon.api import http, socket_path
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.socket_path import choose_socket, find_socket
from protocols.errors import InputError, MeshError, NotFound
from tests import patience
from tests.daemon.api.fake_control import FakeBackend, Json, serving


def refusal(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, response.json()["error"]["code"]


@pytest.mark.long
async def test_socket_is_private_and_goes_with_the_server(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        mode = (tmp_path / "api.sock").stat().st_mode
        assert stat.S_ISSOCK(mode)
        assert stat.S_IMODE(mode) == 0o600
        assert (await client.get("/v1/status")).json() == {}
    assert not await trio.Path(tmp_path / "api.sock").exists()


async def test_socket_left_by_a_killed_daemon_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "api.sock").write_text("left behind")
    async with serving(tmp_path, FakeBackend()) as client:
        assert (await client.get("/v1/id")).status_code == 200


async def test_home_too_long_for_a_socket_points_to_a_short_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
    home = tmp_path / ("long-" * 30)
    home.mkdir()
    assert len(str(home / "api.sock")) > 107
    async with serving(home, FakeBackend()) as client:
        path = find_socket(home)
        assert len(str(path)) <= 103
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
        assert (await client.get("/v1/id")).json() == {}
    assert not path.exists()
    assert find_socket(home) == home / "api.sock"


def test_a_runtime_folder_that_others_can_read_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runtime = tmp_path / "runtime"
    (runtime / "meshd").mkdir(parents=True)
    (runtime / "meshd").chmod(0o755)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(runtime))
    monkeypatch.setattr(socket_path, "fits_a_socket", lambda path: runtime in path.parents)
    home = tmp_path / ("long-" * 30)
    home.mkdir()
    with pytest.raises(MeshError) as caught:
        choose_socket(home)
    assert caught.value.code == "bad-runtime-folder"


async def test_requests_reach_their_handlers(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:

        async def get(path: str, **query: str) -> Any:
            return (await client.get(f"/v1/{path}", params=query)).json()

        assert await get("links", **{"from": "+1m", "for": "2h"}) == {
            "node": None,
            "from": "+1m",
            "for": "2h",
        }
        route = await get("route", **{"from": "New York", "to": "São Paulo", "k": "2"})
        assert (route["from"], route["to"]) == ("New York", "São Paulo")
        assert (route["at"], route["k"], route["explain"]) == (None, 2, False)
        files = {"at": "2026-01-01T00:10:00Z", "documents": {"a.tle": "1 ..."}}
        local = await client.post("/v1/elements", json=files)
        assert local.json().items() >= {**files, "publish": False}.items()
        published = await client.post("/v1/elements", json={**files, "publish": True})
        assert published.json() == local.json() | {"publish": True}
        signed = await client.post("/v1/records", json={"records": ["AAE=", "Ag=="]})
        assert (signed.status_code, signed.json()) == (202, {"records": ["AAE=", "Ag=="]})
        assert (
            refusal(await client.post("/v1/records", json={"records": ["?"]}))[1] == "bad-request"
        )
        named = await client.post("/v1/bootstrap", json={"address": "/x", "wanted": False})
        assert named.json() == {"address": "/x", "wanted": False}
        assert await get("jobs/abc") == {"job": "abc"}
        assert await get("jobs/abc/result") == {"job": "abc", "partial": "no", "data": "no"}
        assert await get("jobs/abc/explain", shard="2") == {"job": "abc", "shard": 2}
        region = await get("region", place="London", **{"for": "2h"})
        assert (region["place"], region["radius_km"], region["for"]) == ("London", 1_000.0, "2h")
        pinged = await client.post("/v1/ping", json={"node": "bob", "count": 2})
        assert pinged.json() == {"node": "bob", "count": 2, "interval_s": 1.0}
        submitted = await client.post("/v1/jobs", json={"spec": {"a": 1}, "id": "x"})
        defaults = {"blobs": [], "input_names": [], "strict_s": None, "warnings": []}
        assert submitted.json() == {"spec": {"a": 1}, "id": "x", **defaults}
        assert submitted.status_code == 202
        assert await get("letters/x", wait_s="2") == {"letter": "x", "wait_s": 2.0}
        assert await get("mail", port="p", count="3") == {"port": "p", "count": 3, "wait_s": 0.0}
        assert (await client.post("/v1/mail/7/taken")).json() == {"number": 7}
        letter = await client.post("/v1/letters", params={"to": "bob"}, content=b"\0\xff")
        assert letter.status_code == 202
        assert letter.json() == {
            "to": "bob",
            "port": "inbox",
            "stream": "",
            "lifetime_s": 604_800.0,
            "wait_s": 0.0,
            "urgent": False,
            "letter": 2,
        }


async def test_letters_that_cannot_be_read_as_requests(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        assert refusal(await client.post("/v1/letters", content=b"x")) == (400, "bad-request")
        for query in ("wait_s=soon", "wait_s=nan", "wait_s=inf", "urgent=1"):
            assert refusal(await client.get(f"/v1/mail?{query}")) == (400, "bad-request")
        assert refusal(await client.post("/v1/mail/first/taken")) == (404, "unknown-path")


async def test_events_are_one_object_a_line(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        response = await client.get("/v1/jobs/abc/events")
        assert response.headers["content-type"] == "application/x-ndjson"
        assert response.text.count("\n") == 3
        assert response.text.startswith('{"job":"abc","steps":"yes","number":0}\n')


async def test_a_fetch_is_a_stream_of_rows(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        answer = await client.post("/v1/blobs/c/fetch", json={"node": "n"})
        rows = [json.loads(line) for line in answer.text.splitlines()]
        assert rows == [{"cid": "c", "node": "n", "number": number} for number in range(3)]
        pinned = (await client.post("/v1/blobs/c/keep", json={"kept": True})).json()
        assert (pinned["cid"], pinned["kept"]) == ("c", True)
        assert refusal(await client.post("/v1/blobs/c/fetch", json={})) == (400, "bad-request")


async def test_blobs_are_streamed_both_ways(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        data = bytes(range(256)) * 4_000
        assert (await client.put("/v1/blobs", content=data)).json() == {"bytes": len(data)}
        assert (await client.get("/v1/blobs/any")).content == data


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "path", "body", "expected"),
    [
        ("GET", "/v1/nope", b"", (404, "unknown-path")),
        ("GET", "/", b"", (404, "unknown-path")),
        ("POST", "/v1/status", b"", (405, "bad-method")),
        ("POST", "/v1/ping", b"{bad", (400, "bad-request")),
        ("POST", "/v1/ping", b"", (400, "bad-request")),
        ("POST", "/v1/ping", b"[1]", (400, "bad-request")),
        ("POST", "/v1/ping", b'{"node": 3}', (400, "bad-request")),
        ("POST", "/v1/ping", b'{"node": "a", "more": 1}', (400, "bad-request")),
        ("POST", "/v1/stop", b'{"now": true}', (400, "bad-request")),
        ("GET", "/v1/peers?a=b", b"", (400, "bad-request")),
        ("GET", "/v1/route?from=a", b"", (400, "bad-request")),
        ("GET", "/v1/route?from=a&to=b&k=many", b"", (400, "bad-request")),
        ("GET", "/v1/route?from=&to=b", b"", (400, "bad-request")),
        ("GET", "/v1/route?from=a&to=b&explain=perhaps", b"", (400, "bad-request")),
        ("GET", "/v1/region?place=a&radius_km=nan", b"", (400, "bad-request")),
        ("GET", "/v1/region?place=", b"", (400, "bad-request")),
        ("GET", "/v1/links?node=" + "a" * 5_000, b"", (400, "bad-request")),
    ],
)
async def test_bad_requests_are_refused_with_a_code(
    tmp_path: Path, method: str, path: str, body: bytes, expected: tuple[int, str]
) -> None:
    backend = FakeBackend()
    async with serving(tmp_path, backend) as client:
        assert refusal(await client.request(method, path, content=body)) == expected
    assert backend.stopped == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("failure", "status"),
    [
        (NotFound("unknown-node", "no such node"), 404),
        (InputError("bad-time", "not a time"), 400),
        (MeshError("not-finished", "later"), 409),
        (MeshError("time-out", "too late"), 504),
        (MeshError("watchers-full", "too many"), 503),
    ],
)
async def test_refusals_keep_their_code(tmp_path: Path, failure: MeshError, status: int) -> None:
    backend = FakeBackend()
    backend.failure = failure
    async with serving(tmp_path, backend) as client:
        response = await client.get("/v1/status")
        assert refusal(response) == (status, failure.code)
        assert response.json()["error"]["message"] == failure.message
        # A streaming request fails with an HTTP status, before the stream starts.
        assert refusal(await client.get("/v1/jobs/abc/events")) == (status, failure.code)
        put = await client.put("/v1/blobs", content=b"x" * 1_000_000)
        assert refusal(put) == (status, failure.code)


async def test_body_too_large_is_refused_and_nothing_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(http, "BODY_BYTES_MAX", 100_000)
    async with serving(tmp_path, FakeBackend()) as client:
        response = await client.post("/v1/ping", content=b" " * 3_000_000)
        assert refusal(response) == (413, "body-too-large")
        assert (await client.get("/v1/status")).status_code == 200
    assert capsys.readouterr().err == ""


async def test_a_fault_of_ours_shows_no_traceback_and_kills_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backend = FakeBackend()
    backend.failure = ZeroDivisionError("a secret place in the code")
    async with serving(tmp_path, backend) as client:
        response = await client.get("/v1/status")
        assert refusal(response) == (500, "internal")
        assert "secret" not in response.text
        backend.failure = None
        assert (await client.get("/v1/status")).json() == {}
    assert "ZeroDivisionError: a secret place" in capsys.readouterr().err


async def test_stop_answers_first(tmp_path: Path) -> None:
    backend = FakeBackend()
    async with serving(tmp_path, backend) as client:
        assert (await client.post("/v1/stop")).json() == {}
        with patience.fail_after(2):
            while not backend.stopped:  # noqa: ASYNC110 - the fake has no event to wait on
                await trio.sleep(0.01)


async def test_garbage_and_vanishing_clients_harm_no_one(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()) as client:
        for request in (b"\0\xff not http\r\n\r\n", b"PUT /v1/blobs HTTP/1.1\r\nHost: x\r\n", b""):
            stream = await trio.open_unix_socket(str(tmp_path / "api.sock"))
            if request:
                await stream.send_all(request)
            await stream.aclose()
        half = await trio.open_unix_socket(str(tmp_path / "api.sock"))
        await half.send_all(
            b'POST /v1/ping HTTP/1.1\r\nHost: x\r\nContent-Length: 50\r\n\r\n{"node"'
        )
        await half.aclose()
        assert (await client.get("/v1/status")).status_code == 200


async def test_a_blob_that_is_refused_once_it_is_read_keeps_its_code(tmp_path: Path) -> None:
    """A full store is detected only after the last byte of the upload has been read."""

    async def refuse(chunks: AsyncIterator[bytes]) -> Json:
        async for _ in chunks:
            pass
        raise MeshError("store-full", "no room")

    app = control_app([Operation("PUT", "/v1/blobs", "", refuse)])
    async with serving(tmp_path, app) as client:
        assert refusal(await client.put("/v1/blobs", content=b"x")) == (503, "store-full")


@pytest.mark.long
@pytest.mark.parametrize(
    ("sent", "statuses"),
    [
        (b"\x16\x03 nonsense\r\n\r\n", [400]),
        (b"GET /v1/id HTTP/1.0\r\n\r\n", [200]),
        (b"HEAD /v1/id HTTP/1.1\r\nhost: x\r\n\r\nGET /no HTTP/1.0\r\n\r\n", [200, 404]),
        (b"GET /v1/jobs/a/events HTTP/1.1\r\nhost: x\r\n\r\nGET /no HTTP/1.0\r\n\r\n", [200, 404]),
        (b"PUT /v1/blobs HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n", [400]),
        (
            b"PUT /v1/blobs HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\nconnection: close\r\n"
            b"content-length: 1\r\n\r\nx",
            [100, 201],
        ),
    ],
)
async def test_the_socket_speaks_http_as_clients_do(
    tmp_path: Path, sent: bytes, statuses: list[int]
) -> None:
    async with (
        serving(tmp_path, FakeBackend()),
        await trio.open_unix_socket(find_socket(tmp_path)) as stream,
    ):
        await stream.send_all(sent)
        answer = b"".join([data async for data in stream])
    assert list(map(int, re.findall(rb"HTTP/1.1 (\d+)", answer))) == statuses


async def test_a_body_may_come_after_its_refusal(tmp_path: Path) -> None:
    async with (
        serving(tmp_path, FakeBackend()),
        await trio.open_unix_socket(find_socket(tmp_path)) as stream,
    ):
        await stream.send_all(b"POST /no HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\n")
        assert b"unknown-path" in await stream.receive_some()
        await trio.testing.wait_all_tasks_blocked()
        await stream.send_all(b"{}GET /v1/id HTTP/1.0\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")


async def test_a_client_reads_the_refusal_of_a_body_that_it_could_not_send(tmp_path: Path) -> None:
    async with serving(tmp_path, FakeBackend()):
        with pytest.raises(NotFound, match="no such path"):
            await trio.to_thread.run_sync(Client(tmp_path).request, "PUT", "/no", bytes(20 << 20))
