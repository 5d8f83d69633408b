"""Only `jobs/coordinator/job.py` changes the fields of a job and of its shards' watches."""

import ast
import dataclasses
import re

from source_files import SOURCES, name_of, tree_of

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.shard_watch import ShardWatch

FIELDS = "|".join(
    each.name for kind in (ActiveJob, ShardWatch) for each in dataclasses.fields(kind)
)

FIELD = re.compile(rf"(job|watch|job\.watches\[[^]]*\])\.({FIELDS})(\[.*\])?")
"""A field or one of its items, as the code names it."""

MUTATORS = ("add", "append", "clear", "discard", "pop", "remove", "setdefault", "update")


def changes(tree: ast.AST) -> list[str]:
    """Return the fields that a module assigns, deletes or changes in place."""
    found = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            found.append(ast.unparse(node))
        elif isinstance(node, ast.Attribute) and node.attr in MUTATORS:
            found.append(ast.unparse(node.value))
    return [text for text in found if FIELD.fullmatch(text) and text != "job.log"]


def test_no_other_module_changes_a_job() -> None:
    paths = [path for path in SOURCES if name_of(path).startswith("meshd/scheduler/jobs/")]
    assert [path.name for path in paths if changes(tree_of(path))] == ["job.py"]


def test_each_kind_of_change_is_found() -> None:
    code = "job.place_at = 1; watch.work_ns += 1; del job.waiting[0]; job.being_placed.add(0)"
    assert len(changes(ast.parse(f"{code}; x = job.place_at; job.place_by(0)"))) == 4
