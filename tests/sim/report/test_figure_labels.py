"""The labels that a user gives to a publication figure."""

import html
import re
from math import inf

import numpy as np
import pytest

from protocols.errors import InputError, NotFound
from sim.cli.paper import _series_names
from sim.report.paper_figures import PaperFigure, draw_distributions

RUNS = {"loss = 0": [np.array([1.0, 2.0])], "loss = 0.2": [np.array([3.0, inf])]}

FIGURE = PaperFigure(lambda axes: draw_distributions(axes, RUNS, "Latency"))


@pytest.mark.long
def test_labels_are_plain_text_and_a_series_keeps_its_count_of_failures(tmp_path):
    labels = {"xlabel": r"$\nothing{$ 5%", "ylabel": "<b>&amp;", "title": "From $1 to $2^"}
    series = {"loss = 0": "_calm", "loss = 0.2": r"$\rough$"}
    FIGURE.labelled(**labels, series=series).save(tmp_path / "f.svg")
    found = re.findall(r">([^<]*)</text>", (tmp_path / "f.svg").read_text())
    texts = set(map(html.unescape, found))
    assert {*labels.values(), "_calm"} <= texts and "Latency" not in texts
    assert any(text.startswith(r"$\rough$ (") and "failed" in text for text in texts)


@pytest.mark.long
def test_an_unknown_series_is_refused_with_the_names_of_the_others(tmp_path):
    with pytest.raises(NotFound, match="no series is called 'loss'; the figure has 'loss = 0', "):
        FIGURE.labelled(series={"loss": "x"}).save(tmp_path / "f.svg")
    assert not (tmp_path / "f.svg").exists()


def test_the_option_splits_at_the_first_equals_sign_that_is_not_between_spaces():
    assert _series_names(["loss = 0.2=p = 0.2", "a=b=c"]) == {"loss = 0.2": "p = 0.2", "a": "b=c"}
    for options in (["loss = 0.2"], ["a=b", "a=c"]):
        with pytest.raises(InputError, match="as OLD=NEW"):
            _series_names(options)
