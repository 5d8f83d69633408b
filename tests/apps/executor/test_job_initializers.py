"""The initializer of a job is part of its keys, and is refused wherever it could not run."""

from pathlib import Path

import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.client import Job, Limits
from meshd.client.function_job import build_function_job
from meshd.host.jobfiles.read import check_job
from protocols.errors import InputError
from tests.apps.executor.keyed_scripts import keys_of


def test_the_initializer_and_its_arguments_are_in_each_key() -> None:
    setups = [(None, ()), (print, ()), (repr, [b"1"]), (print, [b"1"]), (print, (b"1",))]
    keys = [keys_of(abs, [1], initializer=first, initargs=rest)[0] for first, rest in setups]
    assert len(set(keys)) == 4 and keys[-1] == keys[-2]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"initializer": "load"}, "'initializer' must be a function"),
        ({"initargs": [1]}, "'initializer' must be a function"),
        ({"initializer": print, "initargs": "model.bin"}, "'initargs' must be a list"),
        ({"initializer": print, "initargs": [(n for n in "")]}, "initargs cannot be pickled"),
        ({"initializer": print, "limits": Limits(checkpoint_s=1)}, "cannot have 'checkpoint_s'"),
        ({"initializer": print, "function": None, "command": ["true"]}, "a callable 'function'"),
    ],
)
def test_a_wrong_initializer_is_refused(keys: dict, message: str) -> None:
    with pytest.raises(InputError, match=message):
        build_function_job(Job(**{"function": abs, "items": [1]} | keys), Path())


def test_no_document_can_have_an_initializer() -> None:
    with pytest.raises(InputError, match="only for submit and run"):
        Job(model="model.onnx", initializer=print).to_document()
    document = ParsedDocument({"command": ["true"], "initializer": "main:load"})
    with pytest.raises(InputError, match="'initializer' is only for a Job in Python"):
        check_job(document, Path(), "the job", "job")
