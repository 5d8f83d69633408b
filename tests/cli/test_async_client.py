"""`AsyncMesh` offers each method of `Mesh`, with the same arguments and the same docstring."""

import inspect
import pydoc
from annotationlib import Format

import pytest

from meshd.client import AsyncMesh, Mesh

WITHOUT_TWIN = {
    "executor": "It returns a `concurrent.futures.Executor`, whose futures asyncio can wrap.",
    "frame_channel": "Its channel has blocking calls, and `infer` is the asynchronous interface.",
}
"""The methods that `AsyncMesh` lacks, each with the reason."""

WRITTEN_OUT = {
    "folder": "It is a property, which is not awaited.",
    "infer": "It also takes an asynchronous iterable of frames.",
}
"""The members that are not derived from those of `Mesh`, each with the reason."""


def public_names(client: type) -> set[str]:
    return {name for name in dir(client) if not name.startswith("_")}


def test_every_method_has_an_asynchronous_twin_or_a_reason() -> None:
    assert public_names(Mesh) ^ public_names(AsyncMesh) == set(WITHOUT_TWIN)


@pytest.mark.parametrize("name", sorted(public_names(AsyncMesh) - set(WRITTEN_OUT)))
def test_a_twin_has_the_signature_and_the_docstring_of_its_method(name: str) -> None:
    blocking = getattr(Mesh, name)
    twin = getattr(AsyncMesh, name)
    expected = inspect.signature(blocking, annotation_format=Format.STRING)
    if expected.return_annotation.startswith("Generator["):
        assert inspect.isasyncgenfunction(twin)
        expected = expected.replace(return_annotation=f"Async{expected.return_annotation}")
    else:
        assert inspect.iscoroutinefunction(twin)
    assert inspect.signature(twin, annotation_format=Format.STRING) == expected
    assert (twin.__qualname__, twin.__doc__) == (f"AsyncMesh.{name}", blocking.__doc__)


def test_infer_has_the_arguments_and_defaults_of_the_blocking_client() -> None:
    blocking, twin = (
        [(each.name, each.kind, each.default) for each in signature.parameters.values()]
        for signature in map(inspect.signature, (Mesh.infer, AsyncMesh.infer))
    )
    assert twin == blocking


def test_help_shows_every_argument() -> None:
    text = pydoc.plain(pydoc.render_doc(AsyncMesh.send))
    assert "async send(" in text
    assert "lifetime_s: float = 604800.0" in text
