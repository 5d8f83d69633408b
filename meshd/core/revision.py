"""The revision number of a node's behaviour, which labels its recordings.

Raise `REVISION` once in each release in which the same events can lead to different effects. A node
has one behaviour and never reads this number. An earlier recording therefore replays up to the
first decision that has changed, and `meshsim replay` names the release that repeats it exactly.
"""

REVISION = 12
"""The revision that this code implements, and writes into new recordings."""

RELEASE_OF_REVISION = {
    0: "0.1.0",
    2: "0.2.0",
    3: "0.3.0",
    4: "0.4.0",
    5: "0.5.0",
    6: "0.6.0",
    7: "0.7.0",
    8: "0.8.0",
    9: "0.9.0",
    10: "0.10.0",
    11: "0.11.0",
}
"""The release that implements each earlier revision exactly. Revision 1 was never released."""
