"""Which wheels fit every Python of a daemon, and which nodes may then run a job."""

from pathlib import Path

import pytest

from meshd.host.dependencies.portability import fit_every_python
from protocols.features import NODE_FEATURES, V12
from protocols.platforms import substitutes_python
from tests.host.dependencies.wheels import make_wheel


@pytest.mark.parametrize(
    ("wheel", "fits"),
    [
        ({}, True),
        ({"tag": "py2.py3-none-any"}, True),
        ({"tag": "py3-none-manylinux_2_17_x86_64"}, True),
        ({"tag": "cp39-abi3-manylinux_2_17_x86_64"}, True),
        ({"tag": "cp315-abi3-manylinux_2_17_x86_64"}, False),
        ({"tag": "cp314-cp314-manylinux_2_17_x86_64"}, False),
        ({"python": ">=3.9,<4"}, True),
        ({"python": "<3.15"}, False),
        ({"python": ">=3.15"}, False),
        ({"requires": "tomli; python_version < '3.11'"}, True),
        ({"requires": "zstd; python_full_version < '3.14'"}, True),
        ({"requires": "shim; os_name == 'other' and python_version >= '3.16'"}, False),
        ({"requires": "shim; '3.16' <= python_version"}, False),
        ({"requires": "shim; python_version >= '3.16' and extra == 'tests'"}, True),
        ({"requires": "shim; python_version >= '3.16' and extra == 'fast-io'"}, False),
    ],
    ids=str,
)
def test_tags_bounds_and_markers_decide(tmp_path: Path, wheel: dict, fits: bool) -> None:
    wheels = [make_wheel(tmp_path, "plain"), make_wheel(tmp_path, "lib", **wheel)]
    assert fit_every_python(["plain", "lib[fast_io]"], map(str, wheels)) == fits


def test_the_marker_of_a_users_requirement_counts_too() -> None:
    assert not fit_every_python(["shim; python_version >= '3.16'"], [])


def test_a_node_of_the_last_release_is_not_asked_to_use_another_python() -> None:
    features = {*NODE_FEATURES, "python.3.15"}
    assert substitutes_python(features) and not substitutes_python(features - {V12})
