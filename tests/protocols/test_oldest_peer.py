"""The oldest release whose nodes get work is always the one before this."""

import tomllib
from pathlib import Path

from protocols.features import NODE_FEATURES, OLDEST_PEER, OLDEST_PEER_RELEASE


def test_the_oldest_peer_is_raised_when_work_on_a_version_begins() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    major, minor = map(int, project["version"].split(".")[:2])
    advice = "raise OLDEST_PEER and OLDEST_PEER_RELEASE, as rule 26 of CONTRIBUTING.md says"
    assert (f"v{minor - 1}", f"{major}.{minor - 1}.0") == (OLDEST_PEER, OLDEST_PEER_RELEASE), advice
    assert {OLDEST_PEER, f"v{minor}"} <= {*NODE_FEATURES}
