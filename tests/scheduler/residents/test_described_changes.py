"""No key of a job can change without being named by `meshd diff`, and no secret is shown."""

import msgspec
import pytest
from msgspec import inspect
from msgspec.structs import replace

from meshd.base.resident_variables import SECRETS_VARIABLE
from meshd.scheduler.residents.changes import describe_changes
from protocols.jobspec import JobSpec, Limits, PlacementSpec, RegionSpec, ResidentSpec, ShardSpec
from sim import Simulation

BASE = JobSpec(
    "x",
    "command",
    (ShardSpec(command=("true",)),),
    placement=PlacementSpec(region=RegionSpec(1, 2)),
    resident=ResidentSpec(),
)

WORDS = {
    "gpus": "GPUs",
    "gpu_memory_mb": "GPU memory",
    "kind": "program",
    "function": "program",
    "command": "program",
    "env": "text",
    "environments": "requirements",
    "files": "file",
    "wall_s": "time limit",
    "scratch_mb": "folder size",
    "shm_mb": "shared memory",
}
"""The word by which a key is named, if it is not the first word of the key."""


def example(kind: inspect.Type, unlike=None):
    """Return a value of a type that differs from `unlike`. It need not be within the bounds."""
    match kind:
        case inspect.Metadata():
            return example(kind.type, unlike)
        case inspect.UnionType():
            return example(kind.types[0], unlike)
        case inspect.LiteralType():
            return next(each for each in kind.values if each != unlike)
        case inspect.VarTupleType():
            return (example(kind.item_type),)
        case inspect.DictType():
            return {example(kind.key_type): example(kind.value_type)}
        case inspect.StructType():
            return kind.cls(**{f.name: example(f.type) for f in kind.fields if f.required})
        case inspect.BoolType():
            return True
        case inspect.IntType() | inspect.FloatType():
            return (unlike or 0) + 1
    return b"data" if isinstance(kind, inspect.BytesType) else "text"


def variants(record: msgspec.Struct):
    """Yield the path of each field, also of nested records, and the record with another value."""
    for field in inspect.type_info(type(record)).fields:
        value = getattr(record, field.name)
        inner = value[0] if field.name == "shards" else value
        if isinstance(inner, msgspec.Struct):
            for path, other in variants(inner):
                changed = other if inner is value else (other,)
                yield f"{field.name}.{path}", replace(record, **{field.name: changed})
        else:
            yield field.name, replace(record, **{field.name: example(field.type, value)})


VARIANTS = dict(variants(BASE))


@pytest.mark.parametrize("path", VARIANTS)
def test_each_key_is_named_also_beside_another_change(path):
    steps = path.split(".")
    key = next((step for step in steps if step in ("region", "shards")), steps[-1])
    word = WORDS.get(steps[-1], key.split("_")[0])
    other = "retries" if path == "priority" else "priority"
    changed = replace(VARIANTS[path], **{other: 9})
    for old, new in ((BASE, changed), (changed, BASE)):
        named = [each for each in describe_changes(old, new) if not each.startswith(other)]
        assert any(word in each for each in named), named
    assert describe_changes(changed, changed) == []


def test_a_change_that_a_shortened_list_would_hide_is_named():
    nodes = [f"s-{number:02}" for number in range(40)]
    old, new = (replace(BASE, placement=PlacementSpec(nodes=(*nodes, last))) for last in "yz")
    assert describe_changes(old, replace(new, priority=9))[-1].startswith("nodes changed")


def test_a_key_that_follows_from_another_is_named_only_if_it_differs_by_itself():
    old = replace(BASE, limits=Limits(wall_s=600, memory_mb=4_096, reserved_mb=0))
    new = replace(BASE, limits=Limits(wall_s=9, memory_mb=300), deadline_s=9)
    assert describe_changes(old, new) == [
        "time limit changed from 600 s to 9 s",
        "memory changed from 4096 MiB to 300 MiB",
    ]
    new = replace(BASE, limits=Limits(wall_s=9, memory_mb=300, reserved_mb=20), deadline_s=30)
    assert len(describe_changes(old, new)) == 4


@pytest.mark.parametrize("resident", [ResidentSpec(), msgspec.UNSET])
def test_the_value_of_a_secret_is_never_shown(resident):
    old, new = (
        replace(BASE, resident=resident, env={"KEY": value, SECRETS_VARIABLE: "KEY"})
        for value in ("hidden-1", "hidden-2")
    )
    for pair in ((None, new), (old, new), (old, replace(new, env=msgspec.UNSET))):
        text = " ".join(describe_changes(*pair))
        assert "KEY" in text and "hidden" not in text


@pytest.mark.long
def test_diff_names_an_operator_beside_the_memory(tmp_path):
    table = '[tool.meshd.service.total]\nprogram = ["true"]\nguardians = 1\ninterval = "never"\n'
    (path := tmp_path / "pyproject.toml").write_text(table)
    pair = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1h"}
    with Simulation(pair | {"node": {"operators": 2}}, allow_commands=True) as mesh:
        mesh.run_for("5s")
        client = mesh.client("a")
        client.apply(tmp_path)
        path.write_text(f'{table}memory = 300\noperator = "any"')
        (item,) = client.diff(tmp_path)["items"]
    assert item["changes"] == [
        "memory changed from 512 MiB to 300 MiB",
        "operator changed from operator-0 to any",
    ]
