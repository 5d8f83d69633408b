"""A token may be named in any script."""

import pytest
from nacl.signing import SigningKey

from meshd.daemon.api.auth import Capability, CapabilityBounds, grant
from meshd.host.adapters.address import node_id_of
from protocols.errors import InputError
from protocols.types import HOUR

SEED = bytes(32)
BOUNDS = CapabilityBounds(until=HOUR)


@pytest.mark.parametrize("name", ["छात्र", "นักศึกษา", "विद्यार्थी", "Jose\u0301"])
def test_a_name_with_combining_marks_is_read_back(name):
    operator = node_id_of(bytes(SigningKey(SEED).verify_key))
    assert Capability.read(grant(SEED, BOUNDS, label=name), (operator,)).label == name


@pytest.mark.parametrize("name", ["\u0301a", "a" + "\u0301" * 64, "0123456789abcdef\ufe0f"])
def test_marks_cannot_begin_a_name_exceed_its_length_or_disguise_an_id(name):
    with pytest.raises(InputError, match="not a valid name"):
        grant(SEED, BOUNDS, label=name)
