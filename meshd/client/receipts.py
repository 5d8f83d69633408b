"""Waits for the receipt of a letter, and tells the sender what holds the letter up."""

from collections.abc import Callable
from typing import Any

from meshd.base.escaping import for_terminal
from meshd.client.connection import Client
from meshd.cluster.disk_faults import DISK_FAULTS
from protocols.errors import MeshError
from protocols.letter import RECEIPTS_UNCONFIRMED, STREAM_PASSED

FIRST_POLL_S = 2.0
"""Duration of the first long poll for a receipt, which reports a refusal soon. It then doubles."""

_REFUSALS = {
    "port-full": "that port is full of unread letters; check its name and that a program reads it",
    "share-full": "its mailbox is full of unread letters from this node",
    "mailbox-full": "its mailbox is full",
    RECEIPTS_UNCONFIRMED: "it waits for this node to confirm the receipts of earlier letters",
    **{code: f"on that node, {words.symptom}" for code, words in DISK_FAULTS.items()},
}
"""Explanations of the codes with which a receiver temporarily refuses a letter."""


def await_receipt(
    client: Client, answer: dict[str, Any], node: str, port: str, warn: Callable[[str], None]
) -> tuple[dict[str, Any], str]:
    """Long-poll until a letter is delivered or expires, and call `warn` for each new obstacle.

    Returns:
        The letter's final `SentLetter` record, and the text of the last refusal or "".

    Raises:
        MeshError: "stream-passed" if the receiver has refused the letter for good.
    """
    refusal = ""
    obstacle = None
    poll_s = FIRST_POLL_S
    while answer["state"] == "sending":
        code = answer.get("refused")
        if code and refusal != (why := f"{_REFUSALS.get(code, 'refused')} [{for_terminal(code)}]"):
            warn(f"{node} refuses the letter to port {port!r}; it will be retried: {why}")
            refusal = why
        if answer.get("obstacle") not in (obstacle, "", None):
            obstacle = answer["obstacle"]
            warn(obstacle)
        poll_s = min(2 * poll_s, client.machine.long_poll_s)
        path = f"/v1/letters/{answer['letter']}"
        answer = client.patient(poll_s).get(path, {"wait_s": str(poll_s)})
    if answer.get("refused") == STREAM_PASSED:
        message = (
            f"{node} refuses letter {answer['letter']}, because it is already past its number; "
            "send it again unless it has been read"
        )
        raise MeshError(STREAM_PASSED, message)
    return answer, refusal
