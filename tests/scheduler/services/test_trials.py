"""Tests of the rules that blame a request for a failed turn."""

from signal import SIGABRT, SIGKILL, SIGSEGV, SIGTERM

import pytest

from meshd.host.workers.child.command import _reason
from meshd.scheduler.services.trials import Blame, TurnFailure
from protocols.job import ANSWERS_OVERFLOW, TurnFault

REFUSAL = TurnFailure("command-failed", "the command ended with exit code 1")
TIMEOUT = TurnFailure("wall-limit")


@pytest.fixture
def blame():
    """The evidence about a program that has applied one request on node "a"."""
    blame = Blame()
    blame.on_turn_succeeded("a", 1, ["good"])
    return blame


def rejects(blame, failure, requests=("x",), node="a"):
    """Fail a turn, let its control trial succeed, and return whether a request is rejected."""
    return blame.on_control_succeeded(blame.on_turn_failed(node, failure, requests), requests)


def test_a_refusal_counts_only_on_a_node_where_the_program_has_just_worked(blame):
    assert rejects(blame, REFUSAL)
    assert not rejects(blame, REFUSAL, node="b")
    blame.on_node_failed()
    assert not rejects(blame, REFUSAL, node="b")
    assert rejects(blame, REFUSAL, node="b")


def test_a_batch_is_never_rejected_but_its_timeout_counts_as_the_first(blame):
    assert not rejects(blame, REFUSAL, ("x", "y"))
    assert not rejects(blame, TIMEOUT, ("x", "y"))
    assert rejects(blame, TIMEOUT)


def test_a_timeout_must_repeat_with_the_same_program(blame):
    assert not rejects(blame, TIMEOUT)
    blame.on_updated("a")
    assert not rejects(blame, TIMEOUT)
    assert rejects(blame, TIMEOUT)


@pytest.mark.parametrize("message", ["", "it was shot", _reason(-SIGKILL), ANSWERS_OVERFLOW])
def test_the_wording_of_a_message_changes_no_verdict(blame, message):
    killed = TurnFailure("command-failed", message, TurnFault(SIGKILL))
    assert not rejects(blame, killed)
    assert rejects(blame, TurnFailure("command-failed", message, TurnFault()))
    assert TurnFailure("bad-answers", message, TurnFault(is_overflow=True)).is_overflow
    assert not TurnFailure("bad-answers", message, TurnFault()).is_overflow


def test_a_turn_without_requests_needs_no_control(blame):
    assert blame.on_turn_failed("a", REFUSAL, ()) is None


def test_only_a_program_that_may_need_a_request_gets_a_second_control(blame):
    first = blame.on_turn_failed("a", REFUSAL, ("x",))
    second = blame.second_control(first, REFUSAL)
    assert second.texts == ("good",)
    assert blame.second_control(second, REFUSAL) is None
    assert blame.second_control(first, TIMEOUT) is None
    blame.on_turn_succeeded("a", 0, [])
    assert blame.second_control(first, REFUSAL) is None


@pytest.mark.parametrize("number", [SIGKILL, SIGTERM])
def test_a_kill_must_repeat_even_after_a_refusal_in_the_same_batch(blame, number):
    killed = TurnFailure("command-failed", "last words", fault=TurnFault(signal=number))
    assert not rejects(blame, REFUSAL, ("x", "y"))
    assert not rejects(blame, killed)
    assert rejects(blame, killed)


@pytest.mark.parametrize("status", [9, 15, -SIGABRT, -SIGSEGV])
def test_any_other_end_is_the_verdict_of_the_program(blame, status):
    assert rejects(blame, TurnFailure("command-failed", f"{_reason(status)}: {_reason(-SIGKILL)}"))
