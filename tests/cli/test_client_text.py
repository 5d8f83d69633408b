"""Every method of the clients sends text as it was given, or refuses it in plain words."""

import inspect
import re
from annotationlib import Format
from collections.abc import Iterator

import pytest
import trio

from meshd.client import AsyncMesh, InputError, Job, Mesh, Placement, Stage
from meshd.client.aio import async_mesh_on
from meshd.client.connection import Client
from meshd.client.executor_options import WorkerOptions
from meshd.client.machine import ClientMachine
from meshd.client.mesh import mesh_on
from meshd.client.resident_program import ResidentOptions

LATIN_1 = b"caf\xe9"
ESCAPED = LATIN_1.decode(errors="surrogateescape")

VALID = {"job": Job(command=["true"]), "body": b"", "content": b"", "frames": [], "nodes": ["a"]}
"""A value for each required parameter that does not take any word."""

OPTIONS = {
    "executor": WorkerOptions.__annotations__,
    "route": {"at": "str"},
    "start_resident": ResidentOptions.__annotations__,
    "update_resident": ResidentOptions.__annotations__,
}
"""The types of the `**options` of each method that has them."""


class Sent(BaseException):
    """Ends a call at its first request, and carries that request."""


@pytest.fixture(autouse=True)
def no_daemon(monkeypatch, tmp_path):
    def ask(self, method, path, body, answer_s):
        raise Sent(method, path, body if isinstance(body, bytes) else None)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Client, "_ask", ask)
    monkeypatch.setattr(Client, "get", _with_one_resident(Client.get))


def _with_one_resident(get):
    def answer(self, path, query=None):
        return {"missing": [], "nodes": []} if path == "/v1/residents/x" else get(self, path, query)

    return answer


SIGNATURES = {
    name: inspect.signature(member, annotation_format=Format.STRING)
    for name, member in inspect.getmembers(Mesh, inspect.isfunction)
    if not name.startswith("_")
}


def text_parameters() -> Iterator[tuple[str, str, str]]:
    """Yield the method, name and type of each parameter of `Mesh` that takes text."""
    for method, signature in SIGNATURES.items():
        for each in signature.parameters.values():
            is_options = each.kind is each.VAR_KEYWORD
            types = OPTIONS[method] if is_options else {each.name: each.annotation}
            for name, kind in types.items():
                is_text = re.search(r"\b(str|Program)\b", str(kind))
                if is_text and name not in ("files", "folder", "image", "out", "report", "warn"):
                    yield method, name, str(kind)


def shaped(text: str | bytes, kind: str) -> object:
    if "Mapping[str, SupportsFloat]" in kind:
        return {text: 1}
    if "Mapping[str, str" in kind:
        return {"KEY": text}
    return [text] if "[str]" in kind or kind == "Program" else text


def outcome(client: type, method: str, **given: object) -> tuple | str:
    """Return the first request of a call, or the message with which it is refused."""
    _, *parameters = SIGNATURES[method].parameters.values()
    required = [p.name for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD]
    arguments = {name: VALID.get(name, "x") for name in required}
    if "program" in SIGNATURES[method].parameters:
        arguments |= {"program": ["true"], "on": "x"}
    mesh = (mesh_on if client is Mesh else async_mesh_on)(ClientMachine())

    async def finish(result) -> None:
        await (anext(result) if inspect.isasyncgen(result) else result)

    with pytest.raises((Sent, InputError)) as end:
        result = getattr(mesh, method)(**arguments | given)
        next(result) if client is Mesh else trio.run(finish, result)
    return end.value.args if end.type is Sent else end.value.message


@pytest.mark.parametrize(("method", "name", "kind"), list(text_parameters()))
def test_text_is_sent_unchanged_or_refused(method, name, kind):
    for client in (each for each in (Mesh, AsyncMesh) if hasattr(each, method)):
        text, encoded, latin_1, escaped = (
            outcome(client, method, **{name: shaped(value, kind)})
            for value in ("word", b"word", LATIN_1, ESCAPED)
        )
        assert encoded == text or "not bytes" in encoded
        assert "not valid UTF-8" in latin_1 or "not bytes" in latin_1
        assert "not valid UTF-8" in escaped


def job_keys(text: str | bytes) -> Iterator[dict]:
    for key in ("name", "sink", "publish", "published", "reuse", "outputs_of"):
        yield {key: text}
    yield {"command": ["echo", text]}
    yield {"env": {"X": text}}
    yield {"placement": Placement(nodes=(text,))}
    yield {"placement": Placement(labels=(text,))}
    yield {"command": (), "stages": {text: Stage(command=["true"])}}


@pytest.mark.parametrize(("text", "reason"), [(b"word", "not bytes"), (ESCAPED, "not valid UTF-8")])
def test_a_job_takes_only_valid_text(text, reason):
    for keys in job_keys(text):
        assert reason in outcome(Mesh, "submit", job=Job(**{"command": ["true"]} | keys)), keys


def test_a_path_may_be_in_any_encoding_but_is_not_bytes():
    assert outcome(Mesh, "save_result", folder=ESCAPED)[0] == "GET"
    assert "takes a path" in outcome(Mesh, "save_result", folder=b"results")


def test_a_letter_keeps_its_bytes_and_a_string_is_sent_as_utf_8():
    assert outcome(Mesh, "send", body=LATIN_1)[2] == LATIN_1
    assert outcome(Mesh, "send", body="café")[2] == "café".encode()


def test_a_request_to_a_service_must_fit_in_an_argument():
    assert outcome(Mesh, "ask_service", text="é" * 1_024)[0] == "POST"
    assert "at most 1,024 characters" in outcome(Mesh, "ask_service", text="x" * 1_025)
    assert "NUL" in outcome(Mesh, "ask_service", text="a\0b")


def test_the_requests_of_commands_refuse_invalid_text_too():
    with pytest.raises(InputError, match="not valid UTF-8"):
        Client(machine=ClientMachine()).post("/v1/services/x/ask", text=ESCAPED)


@pytest.mark.parametrize("method", ["start_service", "update_service"])
@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("sh -c SCRIPT", "$0"),
        ("env A=1 /bin/bash -euo pipefail -c SCRIPT", "$0"),
        ("bash --norc -ec -- SCRIPT", "$0"),
        ("sh -c SCRIPT sh", None),
        ("sh script -c x", None),
        ("bash --norc script", None),
        ("perl -e SCRIPT", "with --"),
        ("perl5.36 -Mautodie -I lib -lne SCRIPT -w", "with --"),
        ("node -r fs --eval=SCRIPT", "with --"),
        ("node -p -e SCRIPT", "with --"),
        ("ruby -e SCRIPT", "with --"),
        ("perl -e SCRIPT --", None),
        ("node -e SCRIPT word", None),
        ("perl -Mautodie script -e x", None),
        ("python3 -c SCRIPT", None),
    ],
)
def test_a_command_that_would_lose_requests_is_refused(method, command, remedy):
    result = outcome(Mesh, method, job=Job(command=command.split()))
    assert isinstance(result, str) == (remedy is not None)
    assert remedy is None or remedy in result
