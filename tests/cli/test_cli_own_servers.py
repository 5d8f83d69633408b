"""The commands and the project tables with which a user's own HTTP server is served."""

import shutil
from pathlib import Path

import httpx
import pytest

from meshd.client.connection import Client
from meshd.client.project.described import DescribedWork
from meshd.client.project.file import ProjectFile
from meshd.client.project.model_item import packaged
from protocols.errors import InputError
from tests.apps.serving.own_servers import PROGRAM
from tests.cli.conftest import Homes, meshd
from tests.host.dependencies.wheels import make_wheel, offline_settings
from tests.patience import HUNG_S, until


def request_of(folder: Path, keys: str) -> dict:
    """Return the request that the table `chat` describes, which is built without a daemon."""
    (folder / "pyproject.toml").write_text(f"[tool.meshd.model.chat]\n{keys}\n")
    work = DescribedWork.from_table(ProjectFile.from_folder(folder), "model", "chat")
    with work.naming_keys(), packaged(Client(folder), work, "", print) as built:
        return built.request


def test_a_table_has_the_keys_of_a_server_and_of_a_model(tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", "swordfish")
    (tmp_path / "start").write_text("#!/bin/sh\n")
    keys = """
        program = ["./start"]
        http-port = 8000
        health = "/ready"
        start-timeout = "2m"
        concurrency = 3
        repeat = false
        secret = "TOKEN"
        env = { LEVEL = 2 }
        gpus = 2
        folder-size = "1G"
        replicas = 2
    """
    request = request_of(tmp_path, keys)
    server = request["server"]
    assert (request["kind"], request["replicas"], "gpus" in request) == ("server", 2, False)
    assert server["secrets"] == {"TOKEN": "swordfish"}
    assert server["settings"] == {
        "http_port": 8000,
        "health": "/ready",
        "start_timeout_s": 120,
        "concurrency": 3,
        "repeat": False,
    }
    spec = server["spec"]
    assert ([each["path"] for each in spec["files"]], spec["env"]) == (["start"], {"LEVEL": "2"})
    assert (spec["limits"]["gpus"], spec["limits"]["scratch_mb"]) == (2, 1_024)


@pytest.mark.parametrize(
    ("key", "memory_mb"), [("", 2_048 + 6), ("gpus = 1", 4_096 + 6), ('memory = "1G"', 1_024)]
)
def test_the_default_memory_has_room_for_the_weights(tmp_path, key, memory_mb):
    (tmp_path / "weights").write_bytes(bytes(3 << 20))
    request = request_of(tmp_path, f'program = ["sh"]\nfile = "weights"\n{key}')
    assert request["server"]["spec"]["limits"]["memory_mb"] == memory_mb


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('program = "a.onnx"\nhttp-port = 80', "line 3: .*http-port: .*is for a server"),
        ('program = "a.onnx"\nrepeat = false', "line 3: .*repeat: .*is for a server"),
        ('program = "a.onnx"\nimage = "a.tar"', "line 3: .*image: .*is for a server"),
        ('program = ["sh"]\nbits = 4', "line 3: .*not for a server"),
        ('program = ["sh"]\nhealth = "ready"', "line 3: .*a path such as /health"),
        ('program = ["sh"]\nstart-timeout = "2d"', "line 3: .*start-timeout"),
        ('program = ["sh"]\nuser = "root"', "line 3: .*only inside a container image"),
        ('program = ["sh"]\nsecret = "A"\nenv = { A = 1 }', "both a variable and a secret"),
        ("program = []", "a server's command as a list"),
    ],
)
def test_a_key_that_does_not_apply_is_refused(tmp_path, keys, message):
    with pytest.raises(InputError, match=message):
        request_of(tmp_path, keys)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("-- llama-server", "--name NAME"),
        ("--name chat python app.py", "follows a double dash"),
        ("smol.gguf --name chat -- llama-server", "sent with --file"),
        ("--name chat", "[tool.meshd.model.chat]"),
    ],
)
def test_only_a_double_dash_begins_a_command(tmp_path, words, message):
    run = meshd("model", "serve", "--home", str(tmp_path), *words.split())
    assert run.code == 2 and message in run.err


@pytest.mark.long
def test_a_server_from_a_wheel_is_served_asked_and_updated(mesh: Homes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(PROGRAM, "server.py")
    tool = "import runpy\ndef main(): runpy.run_path('server.py')\n"
    make_wheel(tmp_path, "own", files={"own.py": tool})
    settings = offline_settings(tmp_path, tmp_path / "cache")

    def model(command: str, *words: str):
        return meshd("model", command, "--home", str(mesh["alice"]), *words, **settings)

    options = ("--on=carol", "--with=own", "--file=server.py")
    failed = model("serve", "--name=own", *options, "--", "own-tool", "no-port", "one")
    assert failed.code == 1 and "carol | Traceback" in failed.err
    assert model("show", "own").code == 4

    served = model("serve", "--name=own", *options, "--json", "--", "own-tool", "{port}", "one")
    try:
        headers = {"Authorization": f"Bearer {served.json['api_key']}"}
        url = served.json["server_url"] + "counts"
        assert httpx.get(url, headers=headers, timeout=HUNG_S, trust_env=False).json()["begun"] == 0
        assert model("infer", "own", "--prompt=Hi", "--max-tokens=2").out == "one0 one1 \n"
        until(lambda: "carol | version one" in model("logs", "own", "--on=c*").out, HUNG_S)
        assert model("logs", "own", "--on=bob", "--json").json == []

        keys = 'program = ["own-tool", "{port}", "one"]\non = "carol"\nwith = "own"\n'
        Path("pyproject.toml").write_text(f'[tool.meshd.model.own]\n{keys}file = "server.py"\n')
        assert meshd("diff", home=mesh["alice"], **settings).code == 0
        broken = model("update", "own", "--project=.", "--", "own-tool", "no-port", "two")
        assert broken.code == 1 and "see its log: meshd model logs own" in broken.err
    finally:
        model("stop", "own")
