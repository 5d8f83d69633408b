"""No reading command or route of a real daemon shows the secret of a resident program."""

import re

import pytest

from meshd.cli import GROUPS, SECTIONS, build_app
from meshd.client import Mesh
from meshd.daemon.operations import OPERATIONS
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, Homes, meshd
from tests.patience import until

pytestmark = pytest.mark.long

OLD = "kingfisher-4471-walnut"
NEW = "heron-9035-chestnut"

LEAK = """
echo "logging in with $API_KEY"
if [ "$FAIL" ]; then echo "refused: $API_KEY, $(cat "$MESHD_FOLDER/key")"; exit 1; fi
[ -e "$MESHD_FOLDER/key" ] || echo "$API_KEY" >"$MESHD_FOLDER/key"
exec sleep 600
"""

READING_VERBS = {"ls", "show", "logs", "history", "explain", "receipt", "state", "catalog"}
READING_MODULES = {"status", "top", "doctor", "disk", "usage"}


def reading_commands():
    """Yield each command that only reads a daemon, with "leaky" for each argument it needs."""
    entries = [entry.partition(".") for entries in SECTIONS.values() for entry in entries]
    commands = [(name.rstrip("_"),) for module, _, name in entries if module in READING_MODULES]
    for group, (_, *members) in GROUPS.items():
        verbs = READING_VERBS.intersection(member.partition(".")[2] for member in members)
        commands += [(group, verb) for verb in sorted(verbs) if group != "local"]
    for words in commands:
        command = build_app(*words)
        for word in words:
            command = command.commands[word]
        if any(each.name == "home" for each in command.params):
            yield (*words, *("leaky" for each in command.params if each.required))


def answers(home):
    """Yield the name and the output of each reading route and command, and of the daemon's log."""
    client = Mesh(home)._client
    for operation in OPERATIONS:
        if operation.method == "GET":
            path = re.sub(r"\{.*?\}", "leaky", operation.path)
            try:
                yield path, client.request("GET", path, None).decode(errors="replace")
            except MeshError as error:
                yield path, error.message
    for words in reading_commands():
        run = meshd(*words, home=home)
        yield " ".join(words), run.out + run.err
    yield "log", "".join(path.read_text() for path in home.glob("*.log*"))


def test_nothing_that_can_be_read_contains_a_present_or_a_replaced_secret(mesh: Homes) -> None:
    def resident(verb, *words, **environment):
        run = meshd("resident", verb, "leaky", "--home", str(mesh["alice"]), *words, **environment)
        assert OLD not in run.out + run.err and NEW not in run.out + run.err
        return run

    def await_status(status):
        until(lambda: Mesh(mesh["alice"]).resident("leaky")["status"] == status, WITHIN_S)

    start = (
        "--on",
        "carol",
        "--secret",
        "API_KEY",
        "--healthy-after",
        "3s",
        "--",
        "sh",
        "-c",
        LEAK,
    )
    assert "[secret-missing]" in resident("run", *start).err
    assert "write --secret API_KEY" in resident("run", "--secret", f"API_KEY={OLD}", *start).err
    assert resident("run", "-e", "SPARE=1", "--json", *start, API_KEY=OLD).code == 0
    try:
        await_status("running")
        change = ("-e", "FAIL=1", "--unset", "SPARE", "--secret", "API_KEY", "--json")
        assert resident("update", *change, API_KEY=NEW).json["env"] == {"FAIL": "1"}
        await_status("rolled-back")
        for node in ("alice", "carol"):
            texts = dict(answers(mesh[node]))
            assert [name for name, text in texts.items() if OLD in text or NEW in text] == []
            assert "logging in with ***" in texts["resident logs leaky"]
            for name in ("resident show leaky", "resident ls", "/v1/residents"):
                assert "refused: ***, ***" in texts[name]
        assert all("refused: ***, ***" in texts[name] for name in ("/v1/events", "events", "log"))
        assert "secret API_KEY changed" in resident("history").out
        assert "version 3 of leaky is on its way" in resident("revert", "1").err
    finally:
        assert resident("stop").code == resident("rm").code == 0
        until(lambda: not Mesh(mesh["alice"]).residents(), WITHIN_S)
