"""The setting `compress` reaches a daemon's node."""

import pytest

from meshd.host.config import load_config


@pytest.mark.long
@pytest.mark.parametrize(("flags", "is_enabled"), [({}, True), ({"compress": False}, False)])
async def test_the_setting_reaches_the_node(group, flags, is_enabled):
    daemon = await group.up("a", load_config(group.fleet.home("a"), flags, {}))
    compressor = daemon.node.forwarder.compressor
    assert (compressor.is_enabled, compressor.has_modelled_data) == (is_enabled, False)
