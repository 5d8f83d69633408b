"""A file that grows while it is read is refused, so that no part passes for the whole."""

import pytest

from meshd.client.upload import unchanged_chunks
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.errors import InputError

READERS = {
    "hashed": lambda content: BlobSet().add(content),
    "hashed by the daemon": lambda content: list(unchanged_chunks(content)),
    "split": lambda content: bytes(content.between(0, 2)),
    "joined": lambda content: bytes(Content.of(b"header") + content),
}


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_a_file_that_has_grown_is_refused_by_name(tmp_path, read):
    path = tmp_path / "pass.raw"
    path.write_bytes(b"first")
    content = Content.of(path)
    read(content)
    path.write_bytes(b"first second")
    with pytest.raises(InputError, match=r"pass\.raw: it grew"):
        read(content)
