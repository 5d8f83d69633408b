"""The files that a client gives to a job, for each state of the nodes that hold them."""

from types import SimpleNamespace

import pytest

from meshd.client.machine import ClientMachine
from meshd.client.published import held_file_finder
from protocols.errors import MeshError

AS_OF = "2026-01-01T00:00:00.000Z"


def fake_clock() -> SimpleNamespace:
    slept: list[float] = []
    return SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)


def find(*nodes: str, gone="", unlisted="", nearby_only=False, partial=False):
    """Look up a file that the nodes a and b both have, and return the holders and the warnings."""
    answer = {
        "files": [{"name": "x", "cid": "", "bytes": 1, "node": n, "node_name": n} for n in "ab"],
        "nodes": [
            *({"node": node, "gone": node in gone, "as_of": AS_OF} for node in "ab"),
            *({"node": node, "name": node, "gone": False, "as_of": None} for node in unlisted),
        ],
        "nearby_only": nearby_only,
        "warnings": ["a list is old"],
    }
    finder = held_file_finder(SimpleNamespace(get=lambda path: answer, machine=fake_clock()))
    files, warnings = finder("x", nodes, partial)
    return [file.node for file in files], warnings


def test_a_list_that_is_merely_old_needs_no_option():
    assert find() == (["a", "b"], ["a list is old"])


def test_a_partial_job_leaves_out_the_files_of_a_node_that_is_gone():
    holders, (left_out, _) = find(gone="a", partial=True)
    assert holders == ["b"] and left_out.endswith("are gone: a")


@pytest.mark.parametrize(
    ("nodes", "gone", "partial"), [("", "ab", True), ("ab", "a", False), ("", "a", False)]
)
def test_a_job_is_refused_if_a_holder_is_gone(nodes, gone, partial):
    with pytest.raises(MeshError) as refusal:
        find(*nodes, gone=gone, partial=partial)
    assert refusal.value.code == "holder-gone"


def test_only_a_partial_job_runs_before_the_first_list_of_a_node_has_arrived():
    with pytest.raises(MeshError, match="c may have files that match 'x'") as refusal:
        find(unlisted="c")
    assert refusal.value.code == "list-missing"
    assert find(unlisted="c", partial=True)[0] == ["a", "b"]


def test_a_job_in_a_lattice_must_name_the_nodes_to_search():
    with pytest.raises(MeshError, match="published_on"):
        find(nearby_only=True)


def find_during_gossip(known_s: float, listed_s: float) -> list[str]:
    """Look up a file of node c, whose presence and list arrive at these times of a fake clock."""
    clock = fake_clock()

    def get(path):
        is_listed = clock.monotonic() >= listed_s
        file = {"name": "x", "cid": "", "bytes": 1, "node": "c", "node_name": "c"}
        node = {"node": "c", "gone": False, "as_of": AS_OF if is_listed else None}
        return {
            "files": [file] if is_listed else [],
            "nodes": [node] if clock.monotonic() >= known_s else [],
            "nearby_only": False,
            "warnings": [],
        }

    finder = held_file_finder(SimpleNamespace(get=get, machine=clock))
    return [file.node for file in finder("x", (), False).files]


def test_a_job_finds_the_first_file_of_a_node_that_has_only_just_linked():
    assert find_during_gossip(known_s=0.3, listed_s=4) == ["c"]


@pytest.mark.parametrize(("known_s", "listed_s"), [(2, 2), (0, 6)])
def test_a_job_waits_only_briefly_for_its_files(known_s, listed_s):
    with pytest.raises(MeshError, match="no published file matches"):
        find_during_gossip(known_s, listed_s)


def find_output(gone: str) -> list[str]:
    """Look up a job's output that b has made and a has copied, and return the chosen holders."""
    file = {"name": "x", "cid": "", "bytes": 1, "published_at": AS_OF}
    answer = {
        "files": [file | {"node": n, "node_name": n, "copy": c} for n, c in (("a", 2), ("b", 1))],
        "nodes": [{"node": node, "gone": node in gone, "as_of": AS_OF} for node in "ab"],
        "nearby_only": False,
        "warnings": [],
    }
    finder = held_file_finder(SimpleNamespace(get=lambda path: answer, machine=ClientMachine()))
    files, warnings = finder("x", (), False)
    assert not warnings
    return [file.node for file in files]


def test_an_output_with_two_copies_is_taken_once_from_a_holder_that_is_left():
    assert [find_output(gone) for gone in ("", "a", "b")] == [["b"], ["b"], ["a"]]
    with pytest.raises(MeshError, match="the output x is only on b, which is gone"):
        find_output("ab")
