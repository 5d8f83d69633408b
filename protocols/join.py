"""The protocol with which a new node redeems an invitation for a certificate.

`meshd operator invite` prints a token with a secret, and waits at a daemon of the mesh. The
new node sends that daemon a `Join`, which the daemon relays to the waiting command. The secret
itself is never sent. `Join` carries an HMAC of the node's id under the secret, so whoever sees the
message can have only that same node certified.
"""

import hmac
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols import Codec
from protocols.bounds import Name, Node_
from protocols.certificate import SignedCertificate
from protocols.client import Failure
from protocols.types import NodeId

JOIN_PROTOCOL = "/meshd/join/1.0.0"
"""The libp2p protocol id on which a new node asks for a certificate."""

INVITATION_DOMAIN = b"meshd/invitation/1\n"
"""The message whose HMAC under an invitation's secret gives the invitation's public id."""

PROOF_DOMAIN = b"meshd/join/1\n"
"""Domain separation prefix of the message that a proof authenticates."""

SECRET_BYTES = 32
"""Length of an invitation's random secret."""


class Join(msgspec.Struct, frozen=True, array_like=True, tag="join"):
    """A new node's request for a certificate, which is answered with `Certified` or `Failure`.

    The node has a token from `meshd operator invite`, which contains a secret of 32 bytes. The
    daemon does not know the secret. It checks that `node` is the peer that sent the request
    ("id-mismatch"), and relays the request to the command that waits for the invitation. That
    command verifies the proof, signs one certificate and ends. No `Permit` may precede this
    request.

    The request fails with "unknown-invitation" if no command waits, and with "bad-token",
    "invitation-expired" or "site-mismatch" if the command refuses it. A refused request does not
    use up the invitation.
    """

    invitation: Annotated[str, Meta(max_length=32)]
    """The invitation's public id, by which the daemon finds the waiting command.

    It is the first 16 bytes, in lower-case hex, of the HMAC-SHA256 of "meshd/invitation/1" and a
    newline, keyed with the secret.
    """
    node: Node_
    """Id of the node to certify."""
    site: Name
    """The satellite or ground station that the node will run as, or "" if it has none."""
    proof: Annotated[bytes, Meta(max_length=32)]
    """The HMAC-SHA256 of "meshd/join/1", a newline and the msgpack array of `node` and `site`,
    keyed with the secret.
    """


class Certified(msgspec.Struct, frozen=True, array_like=True, tag="certified"):
    """The response to a `Join` that the operator has accepted.

    The node verifies the certificate with the operator's id in its token.
    """

    certificate: SignedCertificate
    """The new node's certificate."""


JoinStreamMessage: TypeAlias = Join | Certified | Failure
"""Any message that may appear on a join stream, in either direction."""

JOIN_STREAM: Codec[JoinStreamMessage] = Codec(JoinStreamMessage)
"""The codec for the libp2p stream on which a new node asks for a certificate."""


def invitation_id(secret: bytes) -> str:
    """Return the public id of an invitation, which reveals nothing about its secret."""
    return hmac.digest(secret, INVITATION_DOMAIN, "sha256")[:16].hex()


def join_request(secret: bytes, node: NodeId, site: str) -> Join:
    """Return the request with which the holder of a secret asks for a node's certificate."""
    proof = hmac.digest(secret, PROOF_DOMAIN + msgspec.msgpack.encode((node, site)), "sha256")
    return Join(invitation_id(secret), node, site, proof)


def is_invited(request: Join, secret: bytes) -> bool:
    """Return whether a request was made with this secret, for the node and site that it names."""
    expected = join_request(secret, request.node, request.site)
    return hmac.compare_digest(request.proof, expected.proof)
