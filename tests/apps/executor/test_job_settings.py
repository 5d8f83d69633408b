"""A job with a function carries the settings that its script has changed, and keys on them."""

from __future__ import annotations

import decimal
import importlib
import sys

import pytest

from meshd.apps.executor import changed_variables, job_settings
from tests.apps.executor.keyed_scripts import keys_of

pytestmark = pytest.mark.long

MODEL = """
GAIN = 1
REGISTRY = {}
REGISTRY["filled"] = "by the import"
def scale(x): return x * GAIN
"""


@pytest.fixture
def model(tmp_path, monkeypatch):
    (tmp_path / "swept.py").write_text(MODEL)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    yield importlib.import_module("swept")
    del sys.modules["swept"]


def test_changed_variable_has_its_whole_value_in_the_key(model):
    keys = []
    for model.GAIN in (2, [0] * 200 + [1], [0] * 200 + [2], 2):
        keys += keys_of(model.scale, [10])
    assert len(set(keys)) == 3 and keys[0] == keys[-1]


def test_what_an_import_changes_is_no_setting(model, monkeypatch):
    keys = keys_of(model.scale, [10])
    monkeypatch.setattr(job_settings, "suspect_variables", lambda *_: {})
    assert keys_of(model.scale, [10]) == keys


def test_variable_counts_as_changed_if_the_import_times_out(model, monkeypatch):
    keys = keys_of(model.scale, [10])
    job_settings._fresh_fingerprints.cache_clear()
    monkeypatch.setattr(job_settings, "IMPORT_TIMEOUT_S", 0)
    assert keys_of(model.scale, [10]) != keys


def test_value_beyond_the_limit_is_replaced_by_the_reason(model, monkeypatch):
    monkeypatch.setattr(changed_variables, "VALUE_BYTES_MAX", 1 << 20)
    model.GAIN = bytes(1 << 20)
    assert changed_variables.sent_value("swept", "GAIN", bytes) == model.GAIN
    model.GAIN += b"x"
    assert changed_variables.sent_value("swept", "GAIN", bytes) == "it exceeds 1 MiB"


def test_options_of_a_library_count_only_if_the_job_names_it():
    before = [keys_of(function, [1]) for function in (abs, decimal.Decimal)]
    with decimal.localcontext(prec=5):
        assert keys_of(abs, [1]) == before[0]
        assert keys_of(decimal.Decimal, [1]) != before[1]
