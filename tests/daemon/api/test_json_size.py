"""Tests the limit on the number of values in a request's JSON."""

import json

import pytest

from meshd.daemon.api import json_size
from meshd.daemon.api.http import parse_json
from protocols.errors import InputError


@pytest.fixture(autouse=True)
def small_node(monkeypatch):
    monkeypatch.setattr(json_size, "usable_memory_bytes", lambda: 100_000 * 256)


@pytest.mark.parametrize("item", [{}, [], 0, "ab", "\\", '"'])
def test_too_many_values_are_refused(item):
    with pytest.raises(InputError, match="100,000 values") as raised:
        parse_json(json.dumps([item] * 100_001).encode(), list)
    assert raised.value.code == "body-too-large"


@pytest.mark.parametrize("text", [",", "[{", '",', "\\,"])
def test_punctuation_inside_strings_is_no_value(text):
    document = [text * 300_000, "\\", text * 300_000]
    assert parse_json(json.dumps(document).encode(), list) == document
