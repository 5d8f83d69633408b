"""The key `outputs_of` in a job file."""

import pytest

from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError

CAT = 'command = ["cat", "{shard}"]\n'
FIRST = f'[stages.a]\n{CAT}outputs_of = "cut"\n'


def built(tmp_path, text: str) -> dict:
    (tmp_path / "job.toml").write_text(text)
    return build(read_job(tmp_path / "job.toml")).spec


def test_paired_stages_keep_their_placeholders_for_the_coordinator(tmp_path):
    later = f'[stages.b]\n{CAT}after = ["a"]\n[stages.c]\n{CAT}after = ["b"]\ntakes = "all"'
    spec = built(tmp_path, f'{FIRST}published = "*.png"\n{later}')
    source = {"job": "cut", "pattern": "*.png", "stage": 0, "paired": [1], "gathers": False}
    assert spec["outputs_of"] == source
    assert [shard["command"][1] for shard in spec["shards"]] == ["{shard}", "{shard}", "0"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{FIRST}shards = 2", "'shards' cannot be set"),
        (f'{CAT}takes = "all"', "'takes' needs 'outputs_of'"),
        (f'{FIRST}[stages.b]\n{CAT}outputs_of = "other"', "only one stage"),
        (f'{FIRST}after = ["b"]\n[stages.b]\n{CAT}', "cannot be paired"),
    ],
)
def test_a_key_that_cannot_be_honoured_is_refused(tmp_path, text, message):
    with pytest.raises(InputError, match=message):
        built(tmp_path, text)
