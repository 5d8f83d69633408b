"""The joblib backend uses private parts of joblib, so it refuses versions that it does not know."""

from concurrent.futures import Future

import joblib
import pytest

from meshd.client.joblib_backend import MeshBackend
from meshd.client.joblib_hook import offer_to_joblib


@pytest.mark.parametrize("version", ["1.4.2", "2.0.dev0"])
def test_an_unsupported_version_is_named(version: str, monkeypatch):
    offer_to_joblib()
    monkeypatch.setattr(joblib, "__version__", version)
    monkeypatch.delitem(joblib.parallel.BACKENDS, "meshd", raising=False)
    with pytest.raises(RuntimeError, match=f"does not work with joblib {version}"):
        joblib.parallel_config(backend="meshd")


@pytest.mark.parametrize("module", ["joblib", "other"])
def test_a_worker_without_joblib_is_explained(module: str):
    future: Future[None] = Future()
    future.set_exception(ModuleNotFoundError(f"No module named {module!r}", name=module))
    with pytest.raises(ModuleNotFoundError) as caught:
        MeshBackend().retrieve_result_callback(future)
    notes = "".join(getattr(caught.value, "__notes__", ()))
    assert ("`requirements`" in notes) == (module == "joblib")
