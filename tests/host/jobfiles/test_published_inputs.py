"""The keys `published` and `published_on` of a job."""

from pathlib import Path

import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.host.jobfiles import published
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.published import FoundFiles, HeldFile
from meshd.host.jobfiles.read import check_job
from protocols.cid import cid_of
from protocols.errors import InputError

FILES = [HeldFile(f"sat:{size}", cid_of(bytes(size)), size, "sat-id") for size in (100, 300)]

FILTER = {"command": ["cat"], "published": "camera/*"}


def built(keys: dict) -> BuiltJob:
    return build(
        check_job(ParsedDocument(keys), Path(), "the job", "job"), find=lambda *_: FoundFiles(FILES)
    )


def test_each_match_is_a_shard_weighted_by_its_size_and_nothing_is_uploaded():
    job = built(FILTER | {"command": ["echo", "{shard}/{shards}"]})
    described = [
        (each["input"], each["held_by"], each["input_bytes"], each["weight"], each["command"][1])
        for each in job.spec["shards"]
    ]
    assert described == [
        (FILES[0].cid, "sat-id", 100, 0.5, "0/2"),
        (FILES[1].cid, "sat-id", 300, 1.5, "1/2"),
    ]
    assert job.input_names == ("sat:100", "sat:300") and not job.blobs.blobs


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        (FILTER | {"shards": 2}, "'shards' cannot be set"),
        (FILTER | {"range": [0, 2]}, "cannot be combined"),
        (FILTER | {"estimate_s": [1]}, "one estimate for all"),
        (FILTER | {"input_bytes": 400}, "only to local files"),
        (FILTER | {"published": "/data/*"}, "not a valid pattern"),
        ({"command": ["cat"], "published_on": ["sat"]}, "needs a pattern"),
        ({"command": ["cat"], "partial": True}, "'partial' needs a pattern"),
        (
            {"stages": {"a": FILTER, "b": {"command": ["cat"], "after": ["a"], "shards": 1}}},
            "with the files that match now",
        ),
    ],
)
def test_settings_that_contradict_a_pattern_are_refused(keys, message):
    with pytest.raises(InputError, match=message):
        built(keys)


def test_more_matches_than_a_job_has_shards_are_refused(monkeypatch):
    monkeypatch.setattr(published, "SHARDS_MAX", 1)
    with pytest.raises(InputError, match="narrower pattern"):
        built(FILTER)


def test_warnings_are_cut_to_what_a_job_can_store():
    found = FoundFiles(FILES, [f"{n} " * 1_000 for n in range(published.WARNINGS_MAX + 1)])
    job = build(check_job(ParsedDocument(FILTER), Path(), "the job", "job"), find=lambda *_: found)
    assert len(job.warnings) == published.WARNINGS_MAX and "2 more warnings" in job.warnings[-1]
    assert len(job.warnings[0]) == published.WARNING_CHARS_MAX
