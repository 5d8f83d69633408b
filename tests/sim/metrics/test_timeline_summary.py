"""The rows in which the summary of a run shows its timeline."""

import msgspec

from sim.outcomes.result import LINK_ROWS_MAX, _timeline_rows
from tests.sim.metrics.small_runs import PAIR, run


def test_many_cut_links_are_counted_in_one_row(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result, _ = run(PAIR)
    few = ((1.0, "kill", ("a",)), *[(2.0, "cut", ("a", "b"))] * LINK_ROWS_MAX)
    assert len(_timeline_rows(msgspec.structs.replace(result, timeline=few))) == len(few)
    many = msgspec.structs.replace(result, timeline=(*few, (3.0, "mend", ("a", "b"))))
    assert _timeline_rows(many) == [
        ("at 1 s", "kill a"),
        ("links", "12 cut, 1 mended; result.json lists them"),
    ]
