"""The patterns that select published files."""

import pytest

from meshd.network.files.names import matches


@pytest.mark.parametrize(
    ("pattern", "selected", "others"),
    [
        ("*", ["a", "a/b/c"], []),
        ("*.png", ["a.png", ".png"], ["x/a.png", "a.PNG", "a.png2"]),
        ("camera", ["camera", "camera/x/1"], ["camera2/1", "x/camera"]),
        ("camera/?[0-4].*", ["camera/a3.png"], ["camera/a5.png", "camera", "camera/x/a3.png"]),
        ("**/*.png", ["a.png", "x/y/a.png"], ["x/a.raw"]),
        ("a/**/b/*.c", ["a/b/1.c", "a/b/x/b/1.c"], ["a/b/x/1.c"]),
        ("a [1].png", ["a [1].png", "a 1.png"], ["a 2.png"]),
        ("[z-a", ["[z-a"], ["a"]),
    ],
)
def test_a_pattern_selects_what_a_shell_would_and_all_under_a_folder(pattern, selected, others):
    assert [name for name in (*selected, *others) if matches(pattern, name)] == selected


def test_a_pattern_that_invites_backtracking_is_decided():
    assert not matches("*a" * 100 + "b", "a" * 255)
    assert not matches("**/a/" * 40 + "b", "a/" * 120 + "a")
