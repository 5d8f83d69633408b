"""Tests that any site name survives each export format, as read by that format's own parser."""

import csv
import io
import json
from pathlib import Path

import networkx as nx
import numpy as np
import pytest
from click.testing import CliRunner
from hypothesis import example, given
from hypothesis import strategies as st

from meshd.base.escaping import csv_lines, for_header, for_sheet
from meshd.orbits.contacts import plan_from_contacts
from meshd.queries.interchange.graph_files import write_gexf, write_graphml
from meshd.queries.interchange.ion import read_ion, write_ion
from protocols.errors import InputError
from protocols.types import SECOND
from sim.cli import app


@pytest.mark.long
@given(st.text(min_size=1, max_size=40))
@example("x\na contact +0 +9 1 2 7\r\x85\u2028")
@example("0\u2007 \u3000\u200b\ufeff1")
@example(" <a b=\"'&]]>\t\\u0041 ")
def test_a_name_survives_ion_and_graph_files(name: str) -> None:
    span = (0, 9 * SECOND)
    plan = plan_from_contacts(["satellite"] * 2, [(0, 1, *span)], 1, span, (name, name + "2"))
    read = read_ion("\n".join(write_ion(plan)), 0)
    assert (read.plan.names, read.refused, read.plan.n_contacts) == (plan.names, (), 1)
    graphml = nx.parse_graphml("\n".join(write_graphml(plan, 0))).nodes["n0"]["name"]
    gexf = nx.read_gexf(io.BytesIO("\n".join(write_gexf(plan)).encode())).nodes["0"]["label"]
    fits_xml = all((c >= " " or c in "\t\n\r") and c not in "\ufffe\uffff" for c in name)
    assert graphml == gexf and (graphml == name) == fits_xml


def test_formulas_become_text_and_numbers_stay() -> None:
    cells = ["=1+1", " @x", "-2+3", "\tx", "-1.5e3", "a=b"]
    assert list(map(for_sheet, cells)) == ["'=1+1", "' @x", "'-2+3", "'\tx", "-1.5e3", "a=b"]


def test_csv_quotes_all_text_and_no_number() -> None:
    rows = [("a;=1+1", np.float32(0.1)), (np.str_('="x"'), None), ("", np.True_), (None,)]
    assert "".join(csv_lines(("name", "b;=c"), rows)).splitlines() == [
        'name,"b;=c"',
        '"a;=1+1",0.1',
        '"\'=""x""",',
        ",True",
        '""',
    ]


def test_a_header_is_one_line() -> None:
    assert for_header("token\r\n", "X") == "token"
    with pytest.raises(InputError, match="X has a line break"):
        for_header("a\r\nHost: b", "X")


@pytest.mark.long
def test_names_stay_text_in_what_an_experiment_prints_draws_and_writes(tmp_path: Path) -> None:
    odd = "=[/b]$\\x{$<i>"
    ends = json.dumps([odd, "@b"])
    texts = "".join(
        f"{key} = {json.dumps(odd + chr(27))}\n"
        for key in ("name", "question", "method", "expectation")
    )
    flows = f'[[cables]]\nbetween = {ends}\n[[packets]]\ncount = 3\nrate_hz = 1.0\nat = "10s"\n'
    (tmp_path / "s.toml").write_text(f'{texts}duration = "20s"\nmembers = {ends}\n{flows}')
    run = CliRunner().invoke(app, ["run", str(tmp_path / "s.toml"), "--out", str(tmp_path / "run")])
    assert run.exit_code == 0 and f"{odd}\\x1b" in run.stdout
    rows = csv.DictReader((tmp_path / "run/packets.csv").read_text().splitlines())
    assert {row[end] for row in rows for end in ("source", "destination")} == {f"'{odd}", "'@b"}
    assert "$<i>" not in (tmp_path / "run/report.html").read_text(encoding="utf-8")
