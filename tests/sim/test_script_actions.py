"""Tests that a script performs every action as a scenario's timeline does."""

from pathlib import Path
from typing import Any

import pytest

from protocols.types import SECOND
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import ACTIONS
from sim.scenario.errors import ScenarioError
from tests.sim.script_bodies import run

pytestmark = pytest.mark.long

LINE = {
    "members": ["a", "b", "c"],
    "contacts": [],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "8s",
    "mode": "full",
    "packets": [{"count": 6, "rate_hz": 1.0, "pairs": [["a", "c"]], "at": "1.5s"}],
}
"""A scenario of three nodes in a line, whose packets notice any fault of the middle one."""

JOB = {"do": "submit", "from": "a", "to": "c", "shards": 2, "estimate_s": 3}
MODEL = {"do": "serve-model", "from": "a", "on": "b"}
SERVER = MODEL | {"server": True}
STANDING = {"do": "standing", "from": "a", "on": "b*", "estimate_s": 0.5}
RESIDENT = {"do": "start-resident", "from": "a", "on": "b*"}
LEDGER = {"do": "serve", "from": "a", "guardians": 3, "estimate_s": 0.1}
REPLACE = {"do": "replace-key", "from": "a"}
ENDS = {"from": "a", "to": "c"}
B = {"nodes": "b"}
BRIEFLY = {"nodes": "b*", "for": "2s"}

TIMELINES: dict[str, list[dict[str, Any]]] = {
    **{word: [{"do": word, **ENDS}] for word in ("send", "ping", "post", "stream")},
    **{
        word: [JOB, {"do": word, **BRIEFLY}]
        for word in ("kill", "wipe", "drain", "partition", "outage", "pause", "slow", "swallow")
    },
    **{word: [{"do": word, **BRIEFLY}, JOB] for word in ("fill-disk", "falsify", "rollback")},
    **{word: [{"do": word, **B}, JOB] for word in ("destroy", "revoke", "fail-commit")},
    "starve": [JOB, {"do": "starve", **BRIEFLY}],
    "fail-gpu": [JOB | {"gpus": 1}, {"do": "fail-gpu", **BRIEFLY}],
    "share-cpu": [JOB, {"do": "share-cpu", **BRIEFLY}],
    "flip-bit": [JOB, {"do": "flip-bit", "nodes": "a", "blob": "program"}],
    "reboot": [JOB, {"do": "reboot", "by": "-40d", **BRIEFLY}],
    "readmit": [{"do": "revoke", **B}, {"do": "readmit", "from": "a", **B}],
    "renew": [{"do": "renew", "from": "a", **B}],
    "replace-key": [REPLACE],
    "recertify": [REPLACE, {"do": "recertify", "from": "c"}],
    "retire-keys": [REPLACE, {"do": "retire-keys", "from": "a", "force": True}],
    "merge-operators": [{"do": "merge-operators", "from": "b", "to": "a"}],
    **{
        word: [{"do": fault, **B}, {"do": word, **B}, JOB]
        for fault, word in (
            *(("kill", "restart"), ("drain", "undrain"), ("outage", "restore")),
            *(("pause", "resume"), ("fill-disk", "clear-disk"), ("swallow", "behave")),
            *(("starve", "relieve"), ("fail-gpu", "repair-gpus")),
        )
    },
    "submit": [JOB],
    "cancel": [JOB, {"do": "cancel"}],
    "remove": [JOB, {"do": "cancel"}, {"do": "remove"}],
    "retry": [JOB, {"do": "cancel", "job": "job-1"}, {"do": "retry"}],
    "serve": [{"do": "serve", "from": "a", "every": "1s"}],
    **{
        word: [LEDGER, {"do": word, "from": "c"}]
        for word in ("ask-service", "show-service", "stop-service", "update-service")
    },
    "standing": [STANDING],
    "start-resident": [RESIDENT],
    "update-resident": [RESIDENT, {"do": "update-resident", "from": "a", "canary": "b*"}],
    "revert-resident": [RESIDENT, {"do": "revert-resident", "from": "a", "version": 1}],
    "stop-resident": [RESIDENT, {"do": "stop-resident", "from": "a"}],
    "publish": [STANDING, {"do": "publish", "from": "b", "name": "x"}],
    "publish-sky": [{"do": "publish-sky", "from": "London", "stations": "Paris"}],
    "serve-model": [MODEL],
    "infer": [MODEL, {"do": "infer", "from": "c", "count": 3}],
    "update-model": [SERVER, SERVER | {"do": "update-model"}],
    "model-server": [{"do": "model-server", "start": "2s"}],
    "stop-model": [MODEL, {"do": "stop-model"}],
    "map": [{"do": "map", "from": "a", "on": "b*", "count": 2}],
    "start": [{"do": "start", **B}],
    "bootstrap": [{"do": "bootstrap", "nodes": "c", "to": "a"}],
    "heal": [{"do": "partition", **B}, {"do": "heal"}],
    "announce": [{"do": "announce", "warning": "1s", **BRIEFLY}],
    "cut": [{"do": "cut", "between": ["a", "b"], "for": "2s", "one_way": True}],
    "mend": [{"do": "cut", "between": ["a", "b"]}, {"do": "mend", "between": ["a", "b"]}],
    "disturb": [{"do": "disturb", "delay": "50ms", **BRIEFLY}],
    "calm": [{"do": "disturb", "loss": 0.5, **B}, {"do": "calm", **B}],
    "skew": [{"do": "skew", "by": "-1s", **BRIEFLY}],
    "restore-backup": [{"do": "backup", **B}, {"do": "restore-backup", **B}],
    "backup": [{"do": "backup", **B}, {"do": "rollback", **B}],
    "tell": [{"do": "tell", "lie": "forged", **B}],
    "recover": [{"do": "kill", **B}, {"do": "recover"}],
    "settled": [{"do": "settled"}],
}
"""A timeline for each action, in which it has an effect. Its entries are a second apart."""

NODE_RULES = {"start": {"asleep": "b"}} | {
    word: {"operators": 1} for word in ("revoke", "renew", "readmit")
}
NODE_RULES |= {
    word: {"operators": 2}
    for word in ("replace-key", "recertify", "retire-keys", "merge-operators")
}
NODE_RULES |= {word: {"gpus": 1} for word in ("fail-gpu", "repair-gpus")}
APPLICATIONS = (
    "stream",
    "serve-model",
    "update-model",
    "model-server",
    "infer",
    "stop-model",
    "map",
)


def call_of(entry: dict[str, Any]) -> str:
    """Return the call that the manual gives for an entry of a timeline."""
    names = {"for": "lasting", "from": "source"}
    keys = [f"{names.get(key, key)}={value!r}" for key, value in entry.items() if key != "do"]
    return f"await mesh.do({entry['do']!r}, {', '.join(keys)})"


def events_of(outcome: Outcome) -> list[tuple[float, str, str]]:
    return [((e.at - outcome.start) / SECOND, e.what, "".join(e.nodes)) for e in outcome.happened]


@pytest.mark.extended
@pytest.mark.parametrize(
    "word",
    [pytest.param(word, marks=[pytest.mark.long] * (word in APPLICATIONS)) for word in ACTIONS],
)
def test_a_call_gives_the_same_outcome_as_an_entry(tmp_path: Path, word: str):
    entries = list(enumerate(TIMELINES[word], 1))
    keys = LINE | {"node": NODE_RULES.get(word, {})}
    if word == "settled":
        keys["packets"] = []
    if word == "publish-sky":
        keys |= {"members": [], "cables": [], "packets": [], "stations": ["London"]}
        keys |= {"constellation": "D:20000:55:3/1/0", "epoch": "2026-01-01T11:58:55Z"}
        keys["duration"] = "70s"
    body = "\n".join(f"await mesh.run_until({at})\n{call_of(entry)}" for at, entry in entries)
    timeline = [entry | {"at": f"{at}s"} for at, entry in entries]
    assert run(tmp_path, body, **keys) == run(tmp_path, "pass", timeline=timeline, **keys)


@pytest.mark.parametrize(
    ("body", "entry"),
    [
        ('await mesh.kill("b")', {"do": "kill", **B}),
        ('await mesh.kill(["b"], at=2, for_=1.5)', {"do": "kill", **B, "at": "2s", "for": "1.5s"}),
        (
            'await mesh.run_for(1); await mesh.outage("b", warning="2s", lasting=3)',
            {"do": "outage", **B, "at": "3s", "warning": "2s", "for": "3s"},
        ),
        (
            'await mesh.do({"do": "outage", "nodes": "b", "at": "4s", "warning": 2, "for": "1s"})',
            {"do": "outage", **B, "at": "4s", "warning": "2s", "for": "1s"},
        ),
        (
            'await mesh.run_for(2); await mesh.cut("a", "b"); await mesh.mend("a", "b", at="3s")',
            {"do": "cut", "between": ["a", "b"], "at": "2s", "for": "1s"},
        ),
        (
            'await mesh.run_for(2); await mesh.kill("holder", lasting="1s")',
            {"do": "kill", "nodes": "holder", "at": "2s", "for": "1s"},
        ),
        (
            'for word in ["publish"]: await mesh.do(word, source="a", name="x", at="1s")',
            {"do": "publish", "from": "a", "name": "x", "at": "1s"},
        ),
    ],
)
def test_other_spellings_give_the_same_outcome(tmp_path: Path, body: str, entry: dict[str, Any]):
    keys = LINE | {"jobs": [JOB | {"at": "1s"}]}
    assert run(tmp_path, body, **keys) == run(tmp_path, "pass", timeline=[entry], **keys)


def test_daemons_get_an_announced_outage_and_a_cut(tmp_path: Path):
    body = """
        await mesh.run_until(1)
        await mesh.outage("b", warning="1s", lasting="1s", at="3s")
        await mesh.cut("a", "b", lasting=2, at=5)
        await mesh.run_until(8)
        job = await mesh.submit("a", "a", shards=1)
        mesh.claim((await mesh.job(job)).job == job, "the job is found")
    """
    outcome = run(tmp_path, body, "full", **LINE | {"packets": []})
    words = [event.what for event in outcome.happened]
    assert words == ["announce", "outage", "restore", "cut", "mend"]
    assert [at for at, _, _ in events_of(outcome)] == [2, 3, 4, 5, 7]


@pytest.mark.parametrize(
    ("body", "mode"),
    [
        ('await mesh.cut("a", "b")', "paths"),
        ('await mesh.do("pause", nodes="b", lasting=1)', "paths"),
        ('await mesh.do("drain", nodes="b")', "full"),
        ('await mesh.do("pau" + "se", nodes="b")', "full"),
    ],
)
def test_the_mode_follows_the_words_of_the_script(tmp_path: Path, body: str, mode: str):
    assert run(tmp_path, body, **LINE | {"mode": "auto"}).mode == mode


@pytest.mark.parametrize(
    ("body", "says"),
    [
        ('mesh.do("cutt")', "no action is called 'cutt'.*cut"),
        ('mesh.do("cut", betwen=["a", "b"])', "`cut` has no 'betwen'.*between"),
        ('mesh.do("cut", between=["a"])', "cannot cut: between: .*length 2"),
        ('mesh.cut("a", "x")', "'x'.*, at between"),
        ('mesh.do("kill")', "give `nodes`, or a region"),
        ('mesh.kill("a", lasting="soon")', "not a duration.*at for"),
        ('mesh.kill("a", lasting="-1s")', "not a duration.*at for"),
        ('mesh.kill("a", lasting=1, for_=2)', "`for` is given twice"),
        ('mesh.kill("a", at="9s")', "must be from 0 s to the end, 8s"),
        ('mesh.outage("a", warning=3, lasting=1, at=2)', "must be from 3 s"),
        ('mesh.outage("a", warning=3)', "needs a length"),
        ('mesh.outage("holder")', "'holder'.*, at nodes"),
        ('mesh.do("disturb", nodes="a", loss=2)', "loss: .*<= 1.0"),
        ('mesh.do("submit", source="a", to="b", shards=10_001)', "shards: .*<= 10000"),
        ('mesh.submit("a", "b")', "missing required field `shards`"),
        ('mesh.submit("a", "b", shards=2.5)', "shards: expected `int`, got `float`"),
        ('mesh.do("publish" + "-sky", source="a", files=["x"])', "spells the word out"),
        ("mesh.run_for(None)", "not a duration: None"),
        ('mesh.packet("x")', "no packet has the id 'x'"),
        ('mesh.job("x")', "no job has the id 'x'"),
        ('mesh.measure("x", "many")', "'many' is not a number"),
    ],
)
def test_a_bad_action_is_refused_with_its_line(tmp_path: Path, body: str, says: str):
    with pytest.raises(ScenarioError, match=f"script.py:4: .*{says}"):
        run(tmp_path, f"await {body}", **LINE)


def test_an_unknown_id_is_still_a_runtime_error(tmp_path: Path):
    body = """
        try:
            await mesh.packet("x")
        except RuntimeError:
            mesh.measure("caught", 1)
    """
    assert run(tmp_path, body, **LINE).measured == {"caught": 1}


def test_a_packet_that_dies_with_its_node_is_seen_as_lost(tmp_path: Path):
    body = """
        await mesh.run_for(1)
        await mesh.cut("a", "b")
        name = await mesh.send("a", "c")
        await mesh.run_for(0.1)
        mesh.claim(not (await mesh.packet(name)).lost, "it is held")
        await mesh.kill("a")
        mesh.claim((await mesh.packet(name)).lost == "node-killed", "it is lost")
    """
    run(tmp_path, body, **LINE)


def test_a_killed_holder_is_the_one_that_restarts(tmp_path: Path):
    timeline = [
        {"do": "kill", "at": "2s", "nodes": "holder", "for": "2s"},
        {"do": "kill", "at": "3s", "nodes": "c"},
    ]
    jobs = [{"from": "a", "to": "a", "shards": 1, "at": "1s"}]
    outcome = run(tmp_path, "pass", **LINE, timeline=timeline, jobs=jobs)
    holder = outcome.happened[0].nodes[0]
    assert events_of(outcome) == [(2, "kill", holder), (3, "kill", "c"), (4, "restart", holder)]
    assert holder != "c"


@pytest.mark.parametrize("kind", ["cables", "contacts"])
def test_a_cut_between_nodes_without_a_link_gets_a_warning(tmp_path: Path, kind: str):
    keys = LINE | {"cables": []} | {kind: LINE["cables"]}
    outcome = run(tmp_path, 'await mesh.cut("b", "a")\nawait mesh.cut("a", "c")', **keys)
    assert outcome.warnings == ("script.py:5: `cut` finds no cable or contact between a and c",)


@pytest.mark.parametrize("kind", ["cables", "contacts"])
def test_a_rate_that_limits_no_link_gets_a_warning(tmp_path: Path, kind: str):
    links = [
        {"between": ["a", "b"], "rate_bps": 2e6},
        {"between": ["b", "c"], "rate_bps": 2e6, "back_rate_bps": 8e6},
    ]
    targets = ['between=["b", "a"]', 'nodes="a"', 'between=["b", "c"]', 'nodes="b"']
    script = "\n".join(f'await mesh.do("disturb", {each}, rate_bps=4e6)' for each in targets)
    outcome = run(tmp_path, script, **LINE | {"cables": []} | {kind: links})
    assert outcome.warnings == tuple(
        f"script.py:{line}: `disturb` limits nothing with its rate_bps, because it only lowers a "
        "rate, and the fastest link has 2,000,000 b/s"
        for line in (4, 5)
    )
