"""The signature of a user's function can be read on every supported Python."""

from meshd.base.python_version import signature_of


def test_an_annotation_may_use_a_name_that_only_a_type_checker_knows() -> None:
    def rule(packet: Packet, now: int) -> None: ...  # noqa: F821

    assert list(signature_of(rule).parameters) == ["packet", "now"]
