"""The signature of a user's function can be read on every supported Python."""

import sys

import pytest

from meshd.base.python_version import signature_of


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are deferred from Python 3.14")
def test_an_annotation_may_use_a_name_that_only_a_type_checker_knows() -> None:
    def rule(packet: Packet, now: int) -> None: ...  # noqa: F821

    assert list(signature_of(rule).parameters) == ["packet", "now"]
