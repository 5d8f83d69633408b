"""A result that was saved but not released is not saved twice after its daemon has restarted."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from meshd.client.standing import follow_results
from protocols.cid import cid_of

NODE = "12D3KooWbuoy"


def save(folder: Path, node_name: str, output: bytes) -> Path:
    row = {"number": 1, "node": NODE, "node_name": node_name, "file": "raw/[1].csv"}
    row |= {"code": "ok", "message": "", "cid": cid_of(output), "files_cid": None}
    client = Mock()
    client.patient().get.return_value = {"results": [row], "ended": True, "absent": []}
    client.blob_chunks.return_value = [output]
    [result] = follow_results(client, "check", folder=folder)
    return Path(result["path"])


@pytest.mark.parametrize(("before", "after"), [("buoy", NODE), (NODE, "buoy")])
def test_a_result_is_saved_once_whether_or_not_its_node_has_a_name(
    tmp_path: Path, before: str, after: str
) -> None:
    path = save(tmp_path, before, b"calm")
    assert save(tmp_path, after, b"calm") == path
    assert list(tmp_path.iterdir()) == [path]
    assert save(tmp_path, after, b"storm").name == f"000001-{after}-raw__1_.csv.out"
    assert path.read_bytes() == b"calm"
