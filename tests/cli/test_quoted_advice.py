"""A command that a message advises can be pasted into a shell."""

import shlex
from pathlib import Path

import pytest

from meshd.client import Mesh
from protocols.errors import MeshError
from tests.scheduler.residents.resident_fleet import Fleet


def test_a_home_with_a_space_is_one_word(tmp_path_factory: pytest.TempPathFactory) -> None:
    home = Path(tmp_path_factory.mktemp("h"), "a b")
    with pytest.raises(MeshError) as caught:
        Mesh(home).status()
    assert f"meshd up --detach --home {shlex.quote(str(home))}" in caught.value.message


def test_an_unknown_name_of_a_program_is_one_word() -> None:
    with pytest.raises(MeshError, match="meshd resident run 'a b' --take-over"):
        Fleet().world.node("a").residents.find("a b", 0)
