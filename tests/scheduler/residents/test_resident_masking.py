"""The masking of secrets, and the reason for a rollback, on nodes and in reports."""

import html
import json
import random
import re
import shlex
import string
import textwrap
from itertools import pairwise
from urllib.parse import urlencode

import pytest
from msgspec import msgpack

from meshd.core import ResidentLogged
from meshd.core.residents import RemoveResident, StartResident, StopResident
from meshd.scheduler.residents import secrets
from meshd.scheduler.residents.history import MASKED_ROW
from meshd.scheduler.residents.secrets import (
    MASKED_CHARS_MAX,
    MASKED_VALUES_MAX,
    mask,
    mask_output,
    remember,
    split_unfinished,
)
from protocols.jobspec import SECRET_CHARS_MAX, JobSpec, ResidentSpec, ShardSpec
from protocols.resident import LOG_CHARS_MAX
from sim.engine.modelled_residents import resident_command
from tests.scheduler.residents.resident_fleet import Fleet, running

KEY = "kingfisher-4471-walnut"


def secret(value):
    return {"API_KEY": value, "MESHD_SECRETS": "API_KEY"}


def order_secret(fleet, value, *, updates=True):
    """Order a version with a secret for both nodes at once, and return the warnings."""
    shard = ShardSpec(command=resident_command("good"))
    settings = ResidentSpec(healthy_after_s=10)
    job = JobSpec("fire", "command", (shard,), env=secret(value), resident=settings)
    nodes = tuple(fleet.world.host(name).id for name in "bc")
    canaries = nodes if updates else ()
    return fleet.ask(StartResident("fire", msgpack.encode(job), nodes, (), updates, canaries))


def write(fleet, text):
    fleet.world.inject(fleet.world.host("b"), ResidentLogged(fleet.run_at("b"), text))


def test_output_is_masked_alike_however_it_is_split_into_writes() -> None:
    rng = random.Random(1)
    for _ in range(500):
        values = ["".join(rng.choices("ab", k=rng.randint(1, 5))) for _ in range(2)]
        text = "".join(rng.choices("abc", k=30)) + "\n"
        shown = pending = ""
        for begin, end in pairwise([0, *sorted(rng.sample(range(31), 6)), 31]):
            ready, pending = split_unfinished(pending + text[begin:end], values)
            shown += mask(ready, values)
        assert shown == mask(text, values) and not any(value in shown for value in values)


def test_what_remains_of_a_secret_in_a_cut_text_is_masked() -> None:
    assert mask_output(f"[failed: {KEY[:9]}]\n{KEY[:6]}", [KEY]) == "[failed: ***]\n***"
    assert mask_output(KEY[5:].ljust(LOG_CHARS_MAX), [KEY]).strip() == "***"
    assert mask_output(f"error: {KEY}", [f"-----BEGIN KEY-----\n{KEY}\n"]) == "error: ***"
    assert mask_output("the king is back", [KEY]) == "the king is back"


def test_only_the_latest_values_are_remembered() -> None:
    values = [f"value {number}" for number in range(MASKED_VALUES_MAX + 1)]
    specs = [JobSpec("fire", "command", (ShardSpec(),), env=secret(value)) for value in values]
    assert list(remember((), *specs)) == values[1:]


def test_no_report_shows_a_secret_across_writes_a_rotation_and_a_restart() -> None:
    fleet = Fleet()
    order_secret(fleet, KEY, updates=False)
    fleet.wait(12)
    write(fleet, f"key {KEY[:12]}")
    fleet.wait(5)
    assert fleet.shown()["b"].log in ("key ", "key ***")
    write(fleet, f"{KEY[12:]}\n")
    for value in ("second-value", "third-value"):
        order_secret(fleet, value)
        fleet.wait(12)
    fleet.reboot("a")
    write(fleet, f"{KEY} second-value third-value\n")
    fleet.wait(30)
    assert fleet.shown()["b"].log == "key ***\n*** *** ***\n"
    assert KEY not in fleet.row("b").log
    fleet.ask(StopResident("fire"))
    fleet.ask(RemoveResident("fire"))
    fleet.wait(15)
    assert not any(KEY.encode() in row for row in fleet.backup("a").values())
    assert MASKED_ROW.prefix + "fire" not in fleet.backup("a")


def test_a_value_that_becomes_secret_leaves_the_report_of_a_silent_node() -> None:
    fleet = running()
    write(fleet, f"{KEY}\n")
    fleet.wait(5)
    fleet.world.kill("b")
    order_secret(fleet, KEY)
    assert fleet.shown()["b"].log == "***\n"


def test_the_reason_for_a_rollback_lasts_as_long_as_the_rollback() -> None:
    fleet = running()
    fleet.update("second", "crash", canary="b")
    fleet.wait(30)
    reason = "[version 2 failed: exit status 1]\n[version 2 was rolled back after 3 failures]\n"
    write(fleet, "x" * LOG_CHARS_MAX)
    fleet.wait(30)
    fleet.reboot("a")
    fleet.reboot("b")  # The crash counts as a failure of the old version.
    fleet.wait(60)
    shown = fleet.shown()["b"]
    assert shown.error.startswith("version 1 failed") and "version 2" not in shown.log
    assert shown.rollback == reason and not fleet.shown()["c"].rollback
    fleet.update("third", canary="b")
    assert not fleet.shown()["b"].rollback


def test_the_reason_for_a_rollback_crosses_a_gap() -> None:
    fleet = running()
    fleet.update("second", "crash", canary="b")
    fleet.world.kill("a")
    fleet.wait(30)
    write(fleet, "x" * LOG_CHARS_MAX)
    fleet.world.restart("a")
    fleet.wait(120)
    assert fleet.shown()["b"].rollback.startswith("[version 2 failed: exit status 1]\n")


QUOTERS = {
    "repr": repr,
    "ascii": ascii,
    "bytes": lambda value: str(value.encode()),
    "json": json.dumps,
    "an error in a JSON log": lambda value: json.dumps({"error": f"invalid: {value!r}"}),
    "shell": shlex.quote,
    "query": lambda value: urlencode({"key": value}),
    "html": html.escape,
}


@pytest.mark.parametrize("quoted", QUOTERS.values(), ids=QUOTERS)
@pytest.mark.parametrize("odd", ["\\", "'", '"', "'\"", "\t", " &", "é", "/€"])
def test_a_secret_is_masked_however_a_library_quotes_it(quoted, odd: str) -> None:
    value = f"Harbour{odd}Lantern"
    masked = secrets.mask(quoted(value), [value])
    assert "Harbour" not in masked and "Lantern" not in masked


def test_long_values_are_forgotten_sooner() -> None:
    old = [str(number) * SECRET_CHARS_MAX for number in range(MASKED_CHARS_MAX // SECRET_CHARS_MAX)]
    spec = JobSpec("fire", "command", (ShardSpec(),), env=secret(KEY))
    assert remember(old, spec) == (*old[1:], KEY)


@pytest.mark.parametrize("width", [64, 10_000])
def test_no_part_of_a_secret_that_is_longer_than_the_log_is_shown(width: int) -> None:
    rng = random.Random(1)
    value = "\n".join(textwrap.wrap("".join(rng.choices(string.ascii_letters, k=9_984)), width))
    fleet = Fleet()
    order_secret(fleet, value, updates=False)
    fleet.wait(12)
    for size in (3_001, 4_099, 20_000):
        for begin in range(0, len(value), size):
            write(fleet, value[begin : begin + size])
            assert not re.search("[A-Za-z]", fleet.row("b").log.rpartition("]\n")[2])
        write(fleet, "\n")
        assert not re.search("[A-Za-z]", fleet.row("b").log.rpartition("]\n")[2])
