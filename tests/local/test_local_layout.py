"""Tests of the topologies and files of a local mesh. networkx is the authority for topologies."""

from pathlib import Path

import msgspec
import networkx as nx
import pytest

from meshd.base.mesh_tables import Hardware
from meshd.local.layout import LOCAL_NODES_MAX, LocalLayout, TopologyName, read_layout, shape_of
from meshd.local.links import connected_groups
from protocols.errors import InputError
from sim.scenario.schema import NodeRules, Scenario

FILE = """\
duration = "1m"
members = ["a", "b-1", "b-2"]
cables = [{ between = ["a", "b-1"], rate_bps = 1e6 }]
hardware = [{ nodes = "b-*", slots = 4, labels = ["gpu"] }, { nodes = ["b-2"], slots = 0 }]
contacts = []
[node]
speed = 2
craft = "odc"
"""


@pytest.mark.parametrize(
    ("topology", "graph"),
    [
        (None, nx.complete_graph(5)),
        ("line", nx.path_graph(4)),
        ("ring", nx.cycle_graph(5)),
        ("ring", nx.path_graph(2)),
        ("ring", nx.path_graph(1)),
        ("star", nx.star_graph(4)),
        ("grid", nx.convert_node_labels_to_integers(nx.grid_2d_graph(3, 4))),
        ("full", nx.complete_graph(7)),
    ],
)
def test_topology_has_each_edge_once(topology: TopologyName | None, graph: nx.Graph) -> None:
    layout = LocalLayout.from_topology(len(graph), topology)
    edges = [sorted(map(layout.members.index, cable.between)) for cable in layout.cables]
    assert sorted(edges) == sorted(map(sorted, graph.edges))


def test_groups_are_the_connected_components() -> None:
    pairs = [("a", "b"), ("d", "e"), ("b", "e")]
    assert connected_groups("abcde", pairs) == [["a", "b", "d", "e"], ["c"]]


def test_mesh_may_grow_but_never_loses_a_link() -> None:
    line = LocalLayout.from_topology(4, "line")
    assert line.resized(None, None) == line.resized(4, None) == line
    assert not line.conflict_with(line.resized(6, None))
    ring = line.resized(None, "ring")
    assert not line.conflict_with(ring)
    assert "between node-4 and node-1" in ring.conflict_with(ring.resized(5, None))
    assert LocalLayout.from_topology(0).resized(None, None) == LocalLayout.from_topology(3)


def test_file_gives_hardware_and_cables_and_names_each_other_key(tmp_path: Path) -> None:
    (path := tmp_path / "lab.toml").write_text(FILE)
    warnings: list[str] = []
    layout = read_layout(path, warnings.append)
    assert layout.settings == {
        "a": {"compute_speed": 2},
        "b-1": {"compute_speed": 2, "slots": 4, "label": ["gpu"]},
        "b-2": {"compute_speed": 2, "slots": 0, "label": ["gpu"]},
    }
    assert shape_of(layout.cables[0]) == (5_000_000, 1e6, 1e6)
    assert warnings == [
        f"{path}, line 1: a local mesh does not act on `duration`",
        f"{path}, line 5: a local mesh does not act on `contacts`",
        f"{path}, line 8: a local mesh does not act on `node.craft`",
    ]
    stored = msgspec.json.decode(msgspec.json.encode(layout), type=LocalLayout)
    assert not stored.conflict_with(layout)
    path.write_text(FILE.replace("slots = 0", "slots = 1"))
    assert stored.conflict_with(read_layout(path, warnings.append)) == "has other hardware at b-2"


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("members", "stations", "needs the names of its nodes"),
        ('"b-2"]\n', '"A"]\n', "line 2: .*two members.*\n.*line 4: .*no node is called 'b-2'"),
        ('"b-2"]\n', '"c",' * (LOCAL_NODES_MAX - 1) + "]\n", "line 2: .*32"),
        ('"b-1"],', '"c"],', "line 3: .*no member is called 'c'"),
        ('"b-1"],', '"a"],', "line 3: .*two different members"),
        ("1e6 }", '1e6 }, { between = ["b-1", "a"] }', "line 3: .*already have a cable"),
        ("rate_bps = 1e6", 'light = "1h"', "line 3: .*delay of a link"),
        ("cables", "cabels", "line 3: .*did you mean cables"),
        ("members", "nodes", "line 2: .*did you mean members"),
        ("rate_bps", "loss", "line 3: .*loss"),
        ("speed = 2", 'files_max_age = "soon"', "line 6: .*files_max_age"),
    ],
)
def test_mistake_is_refused_with_its_line(
    tmp_path: Path, right: str, wrong: str, message: str
) -> None:
    (path := tmp_path / "lab.toml").write_text(FILE.replace(right, wrong))
    with pytest.raises(InputError, match=message):
        read_layout(path, lambda warning: None)


def test_no_key_of_a_scenario_is_taken_for_a_misspelling(tmp_path: Path) -> None:
    keys = sorted(set(Scenario.__struct_fields__) - {"members", "cables", "hardware", "node"})
    keys += [
        f"node.{k}" for k in NodeRules.__struct_fields__ if k not in Hardware.__struct_fields__
    ]
    (path := tmp_path / "lab.toml").write_text(" = 1\n".join([*keys, 'members = ["a"]']))
    warnings: list[str] = []
    read_layout(path, warnings.append)
    assert [warning.split("`")[1] for warning in warnings] == keys
