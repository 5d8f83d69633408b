"""A query about a node that has only refused contacts says why they were refused."""

import json

import pytest

from meshd.host.offline import OfflineSource
from protocols.errors import NotFound

ION = "a contact +0 +60 2 3 1000\na range +0 +60 2 3 0\n"
GOOD = {"source": 2, "dest": 3, "startTime": 0, "endTime": 60}
HDTN = {"contacts": [GOOD, None, GOOD | {"source": 1, "endTime": 0}], "names": {1: "Rover"}}


@pytest.mark.parametrize(
    ("text", "node", "why"),
    [
        (ION + "a contact +0 +60 1 2 1000", "1", "line 3: a contact needs a range"),
        (ION + "a contact +0 +60 2 1 0", "1", "line 3: the rate must be greater than 0"),
        (json.dumps(HDTN), "rover", "entry 3 of the contacts: endTime must be after"),
    ],
    ids=["no-range", "bad-line", "hdtn"],
)
def test_a_node_whose_contacts_were_refused_is_told_why(tmp_path, text, node, why):
    path = tmp_path / "plan"
    path.write_text(text)
    source = OfflineSource(plan=str(path))
    with pytest.raises(NotFound, match=f"all contacts of node '{node}' were refused; {why}"):
        source.open([node])
    with pytest.raises(NotFound, match="no site is called '9'"):
        source.open(["9"])
    assert source.open(["2"]).names == ("2",)
