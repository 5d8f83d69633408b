"""Tests of join tokens, of the operator's decision, and of the daemon that relays requests."""

import json
from contextlib import aclosing

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from meshd.cli.operator import node_in
from meshd.core.trust.invitations import JoinToken, format_token, join_refusal, parse_token
from meshd.daemon.api.schema.invitations import InvitationReply
from meshd.daemon.handlers.invitations import InvitationsApi
from meshd.host.adapters.identity import Identity
from protocols.client import Failure
from protocols.errors import InputError, MeshError
from protocols.join import JOIN_STREAM, Join, join_request

NODE, OTHER = (Identity.from_seed(bytes([n]) * 32).node_id for n in (1, 2))

ADDRESS = f"/ip4/127.0.0.1/tcp/4001/p2p/{NODE}"
"""An address of `NODE`."""

TOKEN = JoinToken('name = "é"', bytes(range(32)), (ADDRESS,), 100)
"""A token that expires at time 100."""

REQUEST = join_request(TOKEN.secret, NODE, "")
"""A valid request of `NODE` for `TOKEN`."""


def refusal(request: Join, site: str = "", now: int = 99) -> str | None:
    failure = join_refusal(request, TOKEN, site, now)
    return failure and failure.code


def test_a_token_survives_line_wrapping() -> None:
    text = format_token(TOKEN)
    assert parse_token(f" {text[:70]}\r\n{text[70:]}\n") == TOKEN
    assert "secret" not in repr(TOKEN)


def test_every_truncation_or_typo_is_refused_without_quoting_the_token() -> None:
    text = format_token(TOKEN)
    for at in range(len(text)):
        for letter in ("", "A", "z", "é", "="):
            wrong = text[:at] + (letter and letter + text[at + 1 :])
            if wrong != text:
                with pytest.raises(InputError) as caught:
                    parse_token(wrong)
                assert caught.value.code == "bad-token" and text[11:30] not in caught.value.message


def test_a_relayed_request_certifies_no_other_node_or_site() -> None:
    assert refusal(REQUEST) is None
    assert TOKEN.secret not in JOIN_STREAM.encode(REQUEST)
    assert refusal(replace(REQUEST, node=OTHER)) == "bad-token"
    assert refusal(replace(REQUEST, site="London"), "London") == "bad-token"
    for seen in (REQUEST.proof, bytes.fromhex(REQUEST.invitation), b""):
        assert refusal(join_request(seen, OTHER, "")) == "bad-token"


def test_a_request_must_be_in_time_and_for_the_invited_site() -> None:
    assert refusal(REQUEST, now=100) == "invitation-expired"
    assert refusal(REQUEST, site="London") == "site-mismatch"


async def test_a_daemon_relays_only_while_the_invitation_is_open() -> None:
    relay = InvitationsApi()
    outcomes: list[object] = []

    async def join(request: Join) -> None:
        try:
            outcomes.append(await relay.join(request, NODE))
        except MeshError as error:
            outcomes.append(error.code)

    refused = Failure("bad-token", "no")
    await join(REQUEST)
    updates = await relay.wait(REQUEST.invitation)
    async with trio.open_nursery() as nursery, aclosing(updates):
        assert (await anext(updates)).request is None
        await join(replace(REQUEST, node=OTHER))
        nursery.start_soon(join, REQUEST)
        assert (await anext(updates)).request == JOIN_STREAM.encode(REQUEST)
        reply = InvitationReply(NODE, JOIN_STREAM.encode(refused))
        assert relay.reply(REQUEST.invitation, reply).relayed
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(join, REQUEST)
        await trio.testing.wait_all_tasks_blocked()
    assert outcomes == ["unknown-invitation", "id-mismatch", refused, "unknown-invitation"]


@pytest.mark.parametrize(
    "text",
    [
        NODE,
        ADDRESS,
        f"{NODE}\r\n{ADDRESS}\r\n/dns/a.example/tcp/1/p2p/{NODE}\r\n",
        json.dumps({"id": NODE, "name": "a b", "addresses": [ADDRESS]}, indent=2),
    ],
)
def test_sign_accepts_all_that_meshd_id_prints_whether_quoted_or_not(text: str) -> None:
    assert node_in([text]) == node_in(text.split()) == NODE


@pytest.mark.parametrize("text", ["", "{}", f"{OTHER} {ADDRESS}", f"{NODE} x", "127.0.0.1:4001"])
def test_sign_refuses_anything_but_one_node(text: str) -> None:
    with pytest.raises(InputError):
        node_in([text])
