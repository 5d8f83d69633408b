"""Models of users' own HTTP servers, in scenarios and in the place of a project's real server."""

import http.client
import json
import re
import time
from urllib.parse import urlsplit

import httpx
import pytest

from meshd.apps.serving.endpoint import PORT
from protocols.errors import InputError
from protocols.types import SECOND
from sim import Simulation
from sim.scenario.errors import ScenarioError, Unsupported

pytestmark = pytest.mark.long

ALONE = {"members": ["a"], "duration": "60s"}
PAIR = {"members": ["g", "a"], "cables": [{"between": ["g", "a"]}], "duration": "60s"}
SERVE = {"do": "serve-model", "from": "a", "on": ["a"], "server": True, "at": "1s"}
INFER = {"do": "infer", "from": "a", "tokens": 11, "size_bytes": 100, "at": "2s"}
PROJECT = """
[project]
name = "harbour"
version = "1.0"

[tool.meshd.model.chat]
program = ["no-such-server", "--port", "{port}", "VERSION"]
start-timeout = "3s"
on = ["a"]
"""


def requests_of(scenario, seconds, *timeline):
    with Simulation(scenario | {"timeline": list(timeline)}) as mesh:
        mesh.run_for(seconds)
        return mesh.requests()


def times_of(request):
    """Return the seconds until a request's first token and until its end."""
    instants = request.first_token_at, request.ended_at
    return tuple(round((at - request.sent_at) / SECOND, 2) for at in instants)


def test_the_times_of_requests_are_those_worked_out_by_hand():
    times = {"first_token": "400ms", "prompt_compute": "2ms", "compute": "140ms"}
    first, *others = requests_of(
        ALONE | {"node": {"speed": 2.0}},
        9,
        SERVE | times | {"start": "6s", "concurrency": 2},
        INFER,
        INFER | {"at": "6s", "count": 3, "rate_hz": 1e6},
    )
    assert 2.3 <= times_of(first)[0] <= 2.9  # It waits for the start, and for a health check.
    assert sorted(map(times_of, others)) == [(0.3, 1.0), (0.3, 1.0), (1.3, 2.0)]
    assert {(each.node, each.code, each.tokens) for each in others} == {("a", "", 11)}


@pytest.mark.parametrize(
    "fault", [{"do": "starve", "of": "memory"}, {"do": "fail-gpu", "how": "lost"}]
)
def test_a_fault_cuts_an_answer_and_the_server_starts_again(fault):
    cut, later = requests_of(
        ALONE | {"node": {"gpus": 1}},
        50 if fault["do"] == "fail-gpu" else 15,
        SERVE | {"start": "0s", "compute": "1s", "gpus": 1},
        INFER,
        fault | {"nodes": "a", "at": "4.5s", "for": "1s"},
        INFER | {"at": "7s", "tokens": 1},
    )
    assert (cut.code, cut.tokens, later.code, later.tokens) == ("replica-lost", 2, "", 1)


def test_an_update_under_load_starts_with_the_replicas_that_the_load_needs():
    cables = [{"between": ["g", name]} for name in "ab"]
    serve = SERVE | {"from": "g", "on": ["a", "b"], "start": "3s", "concurrency": 1}
    timeline = [
        serve | {"compute": "100ms", "replicas_max": 2},
        INFER | {"from": "g", "at": "5s", "count": 45, "rate_hz": 1.5},
        serve | {"do": "update-model", "compute": "101ms", "replicas_max": 2, "at": "20s"},
    ]
    with Simulation(
        {"members": list("gab"), "cables": cables, "timeline": timeline, "duration": "60s"}
    ) as mesh:
        mesh.run_for(38)
        late = [each for each in mesh.requests() if each.sent_at > mesh.requests()[22].sent_at]
    assert len(late) == 22 and max(times_of(each)[0] for each in late) < 0.5


def test_an_update_on_another_gpu_loses_no_node_and_soon_frees_the_old_gpu():
    cables = [{"between": ["g", name]} for name in "ab"]
    serve = SERVE | {"from": "g", "on": ["a", "b"], "gpus": 1, "compute": "100ms"}
    job = {"do": "submit", "from": "g", "to": "g", "shards": 1, "estimate_s": 1, "gpus": 1}
    timeline = [
        serve,
        INFER | {"from": "g", "at": "4s", "count": 16, "rate_hz": 2},
        serve | {"do": "update-model", "compute": "101ms", "at": "6s"},
        job | {"on": ["a", "b"], "at": "9s"},
    ]
    scenario = {"members": list("gab"), "cables": cables, "node": {"gpus": 1}, "duration": "60s"}
    with Simulation(scenario | {"timeline": timeline}) as mesh:
        mesh.run_for(18)
        ground = mesh.client("g")
        assert [each["status"] for each in ground.jobs()] == ["completed"]
        moves = ground._client.get("/v1/served/model")["hand_overs"]
        assert [(each["after"], each["why"]) for each in moves] == [("a", "begun"), ("b", "begun")]
        assert [each.code for each in mesh.requests()] == [""] * 16


def test_the_cores_of_a_busy_server_count_as_load():
    timeline = [SERVE | {"compute": "1s", "cores": 3}, INFER | {"count": 2}]
    with Simulation(ALONE | {"node": {"slots": 8}, "timeline": timeline}) as mesh:
        loads = []
        for _ in range(2):
            mesh.run_for(11)
            loads.append(mesh.client("a").nodes()[0]["running"])
    assert loads == [3, 0]


def test_keys_that_do_not_apply_are_named():
    with Simulation(ALONE) as mesh:
        mesh.do("serve-model", source="a", stages=1, replicas=3, start="1s")
        assert re.findall(r"(\w+) has no effect", " ".join(mesh.warnings)) == ["start", "replicas"]
        with pytest.raises(ScenarioError, match="a server has no `stages`"):
            mesh.do("serve-model", source="a", stages=1, server=True)
        with pytest.raises(ScenarioError, match="at most 1d"):
            mesh.do("serve-model", source="a", server=True, start_timeout="2d")
        with pytest.raises(InputError, match=r'actions=\["model-server"\]'):
            mesh.do("serve-model", source="a", server=True)


def chat(client, endpoint):
    """Return the text of a streamed answer from OpenAI's client, and the seconds that it took."""
    import openai

    plain = httpx.Client(trust_env=False)
    with openai.OpenAI(**endpoint, max_retries=0, http_client=plain) as models:
        began = time.monotonic()
        messages = [{"role": "user", "content": "Hello"}]
        chunks = models.chat.completions.create(
            model="chat", messages=messages, max_tokens=3, stream=True
        )
        return "".join(each.choices[0].delta.content for each in chunks), time.monotonic() - began


def fetch(client, endpoint):
    """Return the JSON at some path of the server, and the seconds that it took."""
    connection = http.client.HTTPConnection(urlsplit(endpoint["base_url"]).netloc)
    began = time.monotonic()
    key = {"Authorization": f"Bearer {endpoint['api_key']}"}
    connection.request("GET", "/models/chat/any", headers=key)
    answer = json.load(connection.getresponse())
    connection.close()
    return answer["choices"][0]["text"], time.monotonic() - began


@pytest.mark.parametrize(
    ("program", "tokens"), [(fetch, 16), pytest.param(chat, 3, marks=pytest.mark.extended)]
)
def test_a_project_with_a_real_server_is_rehearsed(tmp_path, program, tokens):
    with Simulation(PAIR, allow_commands=True) as mesh:
        mesh.run_for(2)
        ground = mesh.client("g")
        for version, healthy in (("one", True), ("two", False)):
            (tmp_path / "pyproject.toml").write_text(PROJECT.replace("VERSION", version))
            mesh.do("model-server", name="chat", healthy=healthy, first_token=1, compute=0.1)
            ground.apply(tmp_path)
            mesh.run_for(5)
        assert ground._client.get("/v1/served/chat")["rolled_back"]
        assert "is modelled" in str(ground._client.get("/v1/served/chat/logs"))
        assert any("the server chat is modelled" in each for each in mesh.warnings)
        with pytest.raises(Unsupported, match="only a server"):
            ground._client.post("/v1/completions", model="other")

        endpoint = mesh.endpoint("g")
        assert endpoint == mesh.endpoint("g") and f":{PORT}/" not in endpoint["base_url"]
        asking = mesh.spawn("g", program, endpoint)
        mesh.run_for(5)
        text, seconds = asking.results["g"]
        assert len(text.split()) == tokens
        assert seconds == pytest.approx(0.9 + tokens / 10, abs=0.2)


@pytest.mark.parametrize("key", ['with = ["no-such-package"]', 'image = "./no-such-image.tar"'])
def test_a_rehearsal_needs_neither_packages_nor_an_image(tmp_path, key):
    (tmp_path / "pyproject.toml").write_text(PROJECT + key)
    with Simulation(ALONE, allow_commands=True) as mesh:
        mesh.run_for(1)
        mesh.client("a").apply(tmp_path)
        mesh.do("infer", source="a", model="chat", tokens=2)
        mesh.run_for(4)
        assert [(each.code, each.tokens) for each in mesh.requests()] == [("", 2)]
