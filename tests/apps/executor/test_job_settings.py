"""A job with a function carries the settings that its script has changed, and keys on them."""

import decimal
import importlib
import io
import sys
import zipfile
from pathlib import Path

import numpy
import pytest

from meshd.apps.executor import fresh_import, job_settings, snapshot
from meshd.client import Job
from meshd.client.function_job import build_function_job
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


def carried(function):
    """Return the pickled settings that a job with a function carries."""
    built = build_function_job(Job(function=function, items=[1]), Path())
    application = built.blobs.blobs[built.spec["files"][-1]["cid"]]
    with zipfile.ZipFile(io.BytesIO(b"".join(application.chunks()))) as archive:
        return archive.read("settings.pickle")


def test_changed_variable_has_its_whole_value_in_the_key(model):
    keys = []
    for model.GAIN in (2, [0] * 200 + [1], [0] * 200 + [2], 2):
        keys += keys_of(model.scale, [10])
    assert len(set(keys)) == 3 and keys[0] == keys[-1]


def test_what_an_import_changes_is_no_setting(model, monkeypatch):
    keys = keys_of(model.scale, [10])
    unchanged = fresh_import.FreshImport(set(), has_read_secrets=False)
    monkeypatch.setattr(job_settings, "compare_with_fresh_import", lambda *_: unchanged)
    assert keys_of(model.scale, [10]) == keys


def test_variable_counts_as_changed_if_the_import_times_out(model, monkeypatch):
    keys = keys_of(model.scale, [10])
    fresh_import._rehearse.cache_clear()
    monkeypatch.setattr(fresh_import, "IMPORT_TIMEOUT_S", 0)
    assert keys_of(model.scale, [10]) != keys
    fresh_import._rehearse.cache_clear()


def test_value_beyond_the_limit_is_replaced_by_the_reason(model, monkeypatch):
    monkeypatch.setattr(snapshot, "VALUE_BYTES_MAX", 1 << 20)
    model.GAIN = b"x" * ((1 << 20) - 100)
    assert model.GAIN in carried(model.scale)
    model.GAIN += b"x" * 101
    settings = carried(model.scale)
    assert b"it exceeds 1 MiB" in settings and len(settings) < 10_000


@pytest.mark.parametrize("value", ["hunter-22", {"url": "db://me:hunter-22@host"}])
def test_value_from_the_environment_is_not_carried(model, monkeypatch, value):
    monkeypatch.setenv("SWEPT_PASSWORD", "hunter-22")
    model.GAIN = value
    settings = carried(model.scale)
    assert b"hunter-22" not in settings and b"SWEPT_PASSWORD" in settings


def test_module_is_not_carried_because_a_librarys_name_ends_like_it(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    keys = keys_of(len, [numpy.zeros(1)])  # Its pickle names numpy._core.numeric.
    (tmp_path / "core.py").write_text("")
    assert keys_of(len, [numpy.zeros(1)]) == keys


def test_options_of_a_library_count_only_if_the_job_names_it():
    before = [keys_of(function, [1]) for function in (abs, decimal.Decimal)]
    with decimal.localcontext(prec=5):
        assert keys_of(abs, [1]) == before[0]
        assert keys_of(decimal.Decimal, [1]) != before[1]
