"""The hard-body radius comes from `HBR`, or else from the comments that Space-Track writes."""

import pytest

from meshd.queries.conjunctions.messages import parse_messages
from tests.queries.conjunctions.sample import MESSAGE, as_xml

WITHOUT_HBR = MESSAGE.replace("COMMENT HBR = 10 [m]\n", "")
"""The sample message without any radius."""


def with_comments(text, comments):
    lines = "".join(f"COMMENT {comment}\n" for comment in comments)
    return text.replace("REF_FRAME", f"{lines}REF_FRAME")


@pytest.mark.parametrize("notation", [str, as_xml])
@pytest.mark.parametrize(
    ("comments", "radius_m"),
    [
        (["Exclusion Volume Radius = 5.000000 [m]"], 10),
        (["EXCLUSION_VOLUME_RADIUS=3"], 6),
        (["Operator Hard Body Radius = 0.00 [m]", "Exclusion Volume Radius = 5 [m]"], 10),
        (["Operator Hard Body Radius = 8 [m]", "Exclusion Volume Radius = 5 [m]"], 16),
        (["HBR = 2 [m]", "Exclusion Volume Radius = 5 [m]"], 4),
        (["Exclusion Volume Radius = 0 [m]"], None),
        (["Exclusion Volume Radius = 5 [km]"], None),
    ],
)
def test_the_radii_of_both_objects_are_added(notation, comments, radius_m):
    (message,) = parse_messages(notation(with_comments(WITHOUT_HBR, comments)))
    assert message.radius_m == radius_m


def test_the_header_takes_precedence():
    (message,) = parse_messages(with_comments(MESSAGE, ["Exclusion Volume Radius = 1 [m]"]))
    assert message.radius_m == 10


def test_the_radius_of_one_object_is_not_enough():
    text = WITHOUT_HBR.replace("REF_", "COMMENT Exclusion Volume Radius = 5 [m]\nREF_", 1)
    assert parse_messages(text)[0].radius_m is None
