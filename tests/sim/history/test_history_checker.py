"""Tests of the history checker on hand-written histories, each good or bad in one way."""

import pytest
from msgspec.structs import replace

from protocols.errors import InputError
from protocols.types import HOUR, SECOND
from sim.history.checker import check_history
from sim.history.entries import (
    AwaitDelivery,
    CancelJob,
    ConfirmLetter,
    EndModel,
    InjectFault,
    PostLetter,
    ReadGuardians,
    ReadJob,
    ReadResults,
    ReadStream,
    ReceiveLetter,
    RemoveJob,
    StartJob,
    StartModel,
    UseModel,
    WriteStream,
    parse_history,
    to_json_lines,
)
from sim.history.log import HistoryLog
from sim.history.promises import (
    BYTES_ONCE,
    KEPT,
    LETTERS_ONCE,
    ONE_MODEL,
    ONE_RESULT,
    STOP_IS_FINAL,
)


def history(*steps):
    """Record steps of the form (node, value) or (node, value, outcome), one second apart.

    The outcome is "ok" by default. "final" is a final read, and "gone" one that fails.
    """
    log = HistoryLog(lambda: len(log.entries) * SECOND)
    for node, value, *rest in steps:
        outcome = rest[0] if rest else "ok"
        if outcome in ("final", "gone"):
            log.instant(node, value, "unknown" if outcome == "gone" else "", final=True)
            continue
        invoked = log.invoke(node, value)
        if outcome != "open":
            log.complete(invoked, outcome)
    return log.entries


def broken(*steps):
    return sorted({anomaly.promise for anomaly in check_history(history(*steps))})


def fault(kind, node):
    return node, InjectFault(kind)


# --- jobs ---------------------------------------------------------------------------------------

RESULTS = {0: "x", 1: "y"}
JOB = StartJob("j", "mine", RESULTS, guardians=("a", "b", "c"), durable=True)
SUBMIT = ("a", JOB)
FRAGILE = ("a", replace(JOB, guardians=("a",), durable=False))
NOWHERE = ("b", ReadJob("j"), "gone")
COMPLETED = ReadJob("j", "mine", status="completed", sink="s", outputs=RESULTS)
RUNNING = replace(COMPLETED, status="running", outputs={})
CANCELLED = replace(RUNNING, status="cancelled")
UNKNOWN = replace(RUNNING, status="unknown")
DONE = ("b", COMPLETED, "final")
AT_SINK = ("s", ReadResults("j", RESULTS), "final")


def varying(output, answer="x"):
    return ReadResults("j", {0: output}, {0: answer})


def test_a_job_that_completes_with_its_results_breaks_no_promise():
    assert broken(SUBMIT, ("s", ReadResults("j", {1: "y"})), DONE, AT_SINK) == []


@pytest.mark.parametrize(
    "last",
    [
        NOWHERE,
        ("b", RUNNING, "final"),
        ("b", UNKNOWN, "final"),
        ("b", CANCELLED, "final"),
        ("b", replace(COMPLETED, content="theirs"), "final"),
    ],
    ids=["lost", "stuck", "without quorum", "cancelled unasked", "overwritten"],
)
def test_an_accepted_job_must_end(last):
    assert broken(SUBMIT, fault("kill", "a"), fault("partition", "b"), last) == [KEPT]


@pytest.mark.parametrize("outcome", ["fail", "unknown", "open"])
def test_a_job_that_was_not_acknowledged_may_be_lost(outcome):
    assert broken((*SUBMIT, outcome), NOWHERE) == []


def test_without_final_reads_a_job_may_still_be_running():
    assert broken(SUBMIT, ("a", RUNNING)) == []


@pytest.mark.parametrize("kind", ["destroy", "wipe", "rollback"])
def test_a_durable_job_survives_a_minority_and_no_more(kind):
    assert broken(SUBMIT, fault(kind, "a"), fault(kind, "other"), NOWHERE) == [KEPT]
    assert broken(SUBMIT, fault(kind, "a"), fault(kind, "c"), NOWHERE) == []
    assert broken(FRAGILE, fault(kind, "a"), NOWHERE) == []


def test_a_job_is_not_called_durable_without_a_majority():
    assert broken(("a", replace(JOB, guardians_wanted=5))) == []
    assert broken(("a", replace(JOB, guardians_wanted=7))) == [KEPT]


def test_a_job_that_is_not_durable_survives_crashes():
    assert broken(FRAGILE, fault("kill", "a"), NOWHERE) == [KEPT]


def test_a_disk_that_was_wiped_before_a_submission_is_no_excuse():
    assert broken(fault("wipe", "a"), FRAGILE, NOWHERE) == [KEPT]


def test_the_majority_is_counted_among_the_guardians_that_replaced_the_first():
    replaced = ("a", ReadGuardians("j", ("a", "b", "d")))
    assert broken(SUBMIT, replaced, fault("wipe", "a"), fault("wipe", "d"), NOWHERE) == []


def test_a_completed_job_has_every_result_at_its_sink_unless_that_lost_its_disk():
    partial = ("s", ReadResults("j", {0: "x"}), "final")
    assert broken(SUBMIT, DONE, partial) == broken(SUBMIT, DONE) == [KEPT]
    assert broken(SUBMIT, fault("wipe", "s"), DONE, partial) == []


def test_a_sink_that_is_wiped_while_its_job_runs_gets_its_results_again():
    wiped = (SUBMIT, ("s", ReadResults("j", {0: "x"})), fault("wipe", "s"))
    rest = (("s", ReadResults("j", {1: "y"})), DONE, ("s", ReadResults("j", {1: "y"}), "final"))
    assert broken(*wiped, *[("a", RUNNING)] * 20, *rest) == [KEPT]
    assert broken(*wiped, *rest) == []  # The last result may have been announced before.


def test_a_job_may_be_cancelled_on_request_or_with_its_origin():
    ended = ("b", CANCELLED, "final")
    assert broken(SUBMIT, ("a", CancelJob("j"), "unknown"), ended) == []
    assert broken(SUBMIT, fault("revoke", "a"), ended) == []


def test_a_retry_is_kept_like_a_submission():
    retried = (SUBMIT, ("a", CancelJob("j")), ("a", replace(JOB, attempt=2)))
    assert broken(*retried, ("b", replace(COMPLETED, attempt=2), "final"), AT_SINK) == []
    assert broken(*retried, ("b", CANCELLED, "final")) == [KEPT]


def test_a_sink_never_replaces_a_result():
    first = ("s", varying("run 1"))
    second = ("s", varying("run 2"))
    assert broken(SUBMIT, first, fault("kill", "s"), second) == [ONE_RESULT]
    assert broken(SUBMIT, first, fault("wipe", "s"), second) == []
    assert broken(SUBMIT, first, ("a", varying("run 2"))) == []  # The sink has failed over.


def test_guardians_and_sink_agree_on_each_result():
    other = ("c", replace(COMPLETED, outputs={0: "run 2", 1: "y"}), "final")
    assert broken(SUBMIT, DONE, other, AT_SINK) == [ONE_RESULT]


@pytest.mark.parametrize("read", [ReadResults("j", {0: "y"}), varying("run 1", "other input")])
def test_a_result_is_made_from_the_inputs_of_its_shard_unless_a_node_lies(read):
    assert broken(SUBMIT, ("s", read)) == [ONE_RESULT]
    assert broken(SUBMIT, fault("falsify", "w"), ("s", read)) == []


def test_two_jobs_with_one_id_do_not_share_results():
    second = ("d", StartJob("j", "theirs", {0: "u", 1: "v"}, guardians=("d",)))
    theirs = ("d", replace(COMPLETED, content="theirs"), "final")
    assert broken(SUBMIT, second, DONE, theirs, AT_SINK) == [ONE_RESULT]
    assert broken(SUBMIT, (*second, "fail"), DONE, AT_SINK) == []


@pytest.mark.parametrize(
    "later",
    [("a", RUNNING), ("c", COMPLETED), ("c", RUNNING, "final")],
    ids=["resumed", "completed elsewhere", "running elsewhere at the end"],
)
def test_a_cancelled_job_stays_cancelled(later):
    ended = ("b", CANCELLED, "final")
    assert broken(SUBMIT, ("a", CancelJob("j")), later, ended) == [STOP_IS_FINAL]


def test_only_a_restored_guardian_may_undo_a_cancellation():
    cancelled = (SUBMIT, ("a", CancelJob("j")))
    assert broken(*cancelled, fault("wipe", "c"), DONE, AT_SINK) == [STOP_IS_FINAL]
    assert broken(*cancelled, fault("rollback", "c"), DONE, AT_SINK) == []


def test_a_rollback_excuses_only_what_its_backup_can_have_caused():
    cancelled = (SUBMIT, ("a", CancelJob("j")))
    backup = fault("backup", "c")
    rollback = fault("rollback", "c")
    assert broken(SUBMIT, backup, cancelled[1], rollback, DONE, AT_SINK) == []
    assert broken(backup, *cancelled, rollback, DONE, AT_SINK) == [STOP_IS_FINAL]
    assert broken(*cancelled, DONE, AT_SINK, rollback) == [STOP_IS_FINAL]
    assert broken(*cancelled, fault("restore-backup", "c"), DONE, AT_SINK) == [STOP_IS_FINAL]


def test_a_lost_majority_may_hide_an_end_but_never_change_it():
    lost = (SUBMIT, ("a", CancelJob("j")), fault("wipe", "a"), fault("wipe", "c"))
    assert broken(*lost, ("b", RUNNING, "final")) == []
    assert broken(*lost, ("b", COMPLETED, "final")) == [STOP_IS_FINAL]


def test_no_lost_majority_excuses_unknown_beside_a_node_that_knows_the_end():
    submit = ("a", replace(JOB, guardians=tuple("abcde")))
    losses = [fault("destroy", node) for node in "cde"]
    assert broken(submit, *losses, ("a", UNKNOWN, "final"), ("b", UNKNOWN, "final")) == []
    assert broken(submit, *losses, DONE, ("a", UNKNOWN, "final")) == [STOP_IS_FINAL]


def test_an_origin_that_said_unknown_gets_the_results_that_were_meant_for_it():
    steps = (("a", replace(JOB, sink="a")), ("a", UNKNOWN))
    finals = (("a", COMPLETED, "final"), AT_SINK)
    assert broken(*steps, ("a", ReadResults("j", {0: "x"})), *finals) == [KEPT]
    assert broken(*steps, ("a", ReadResults("j", RESULTS)), *finals) == []


def test_a_restored_node_may_reuse_the_number_of_a_removed_attempt():
    cancelled = (SUBMIT, ("a", CancelJob("j")))
    removal = ("a", RemoveJob("j"))
    restore = fault("restore-backup", "a")
    again = (SUBMIT, ("b", RUNNING, "final"))
    assert broken(*cancelled, removal, restore, *again) == []
    assert STOP_IS_FINAL in broken(*cancelled, restore, *again)
    assert STOP_IS_FINAL in broken(*cancelled, removal, restore, again[1])


def test_a_restored_node_may_reuse_the_number_of_an_attempt_that_it_alone_guarded():
    retry = ("a", replace(JOB, attempt=2, guardians=("a",)))
    cancel = ("a", CancelJob("j", attempt=2))
    cancelled = (cancel, ("a", replace(CANCELLED, attempt=2)))
    completed = (("a", replace(COMPLETED, attempt=2), "final"), AT_SINK)
    backup = fault("backup", "a")
    restore = fault("restore-backup", "a")
    assert broken(backup, retry, *cancelled, restore, retry, *completed) == []
    assert broken(backup, retry, *cancelled, restore, *completed) == [STOP_IS_FINAL]
    assert broken(backup, retry, *cancelled, restore, retry, cancel, *completed) == [STOP_IS_FINAL]
    assert broken(retry, *cancelled, backup, restore, retry, *completed) == [STOP_IS_FINAL]
    assert broken(backup, retry, *cancelled, retry, *completed) == [STOP_IS_FINAL]


def test_a_guardian_may_learn_of_a_cancellation_late():
    assert broken(SUBMIT, ("a", CancelJob("j")), ("c", RUNNING), ("c", CANCELLED, "final")) == []


# --- letters ------------------------------------------------------------------------------------

EMPTY = ("b", ReceiveLetter(), "final")


def send(letter, stream="", lifetime_ns=HOUR):
    return "a", PostLetter(letter, "b", lifetime_ns, stream)


def read(letter):
    return "b", ReceiveLetter(letter)


def test_a_stored_letter_arrives():
    assert broken(send("1"), read("1"), EMPTY) == []
    assert broken(send("1"), fault("kill", "a"), fault("kill", "b"), EMPTY) == [KEPT]
    assert broken((*send("1"), "unknown"), EMPTY) == broken(send("1")) == []


@pytest.mark.parametrize("node", ["a", "b"])
def test_a_letter_may_be_lost_only_with_a_disk_that_held_it(node):
    assert broken(send("1"), fault("wipe", node), EMPTY) == []
    assert broken(fault("wipe", node), send("1"), EMPTY) == [KEPT]


def test_a_stream_goes_on_after_its_sender_is_wiped_whatever_its_clock_shows():
    wiped = (fault("wipe", "a"), send("1", "s"), EMPTY)
    assert broken(*wiped) == [KEPT]
    assert broken(fault("skew", "a"), *wiped) == [KEPT]


def test_no_fault_of_its_sender_excuses_a_delivered_letter_that_is_never_read():
    sent = (fault("skew", "a"), fault("rollback", "a"), send("1", "s"))
    assert broken(*sent, EMPTY) == []
    assert broken(*sent, ("a", AwaitDelivery("1")), fault("wipe", "a"), EMPTY) == [KEPT]


def test_a_delivered_letter_needs_neither_its_sender_nor_its_lifetime():
    short = send("1", lifetime_ns=SECOND)
    assert broken(short, EMPTY) == []
    assert broken(short, ("a", AwaitDelivery("1")), fault("destroy", "a"), EMPTY) == [KEPT]


def test_a_letter_is_read_again_only_until_it_is_confirmed():
    confirm = ("b", ConfirmLetter("1"))
    assert broken(send("1"), read("1"), confirm, fault("kill", "b"), read("1")) == [LETTERS_ONCE]
    assert broken(send("1"), read("1"), (*confirm, "unknown"), read("1")) == []
    assert broken(send("1"), read("1"), confirm, fault("rollback", "b"), read("1")) == []


def test_only_the_letters_of_one_stream_keep_their_order():
    assert broken(send("1", "s"), send("2", "s"), read("2"), read("1")) == [LETTERS_ONCE]
    assert broken(send("1", "s"), send("2", "t"), read("2"), read("1")) == []
    assert broken(send("1"), send("2"), read("2"), read("1")) == []
    assert broken((*send("1", "s"), "open"), send("2", "s"), read("2"), read("1")) == []


def test_a_letter_that_was_not_sent_here_is_not_read():
    assert broken(read("1")) == broken((*send("1"), "fail"), read("1")) == [LETTERS_ONCE]
    assert broken(send("1"), ("c", ReceiveLetter("1"))) == [LETTERS_ONCE]


# --- streams and models -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("reads", "outcome", "expected"),
    [
        ([(0, 4), (4, 6), (10, 0)], "ok", []),
        ([(0, 4)], "unknown", []),
        ([(0, 4)], "ok", [KEPT]),
        ([(0, 4), (0, 4)], "unknown", [BYTES_ONCE]),
        ([(4, 6)], "unknown", [BYTES_ONCE]),
        ([(-1, 4)], "unknown", [BYTES_ONCE]),
        ([(0, 11)], "unknown", [BYTES_ONCE]),
        ([(0, 4), (4, 0)], "unknown", [BYTES_ONCE]),
    ],
    ids=["whole", "reset", "closed early", "twice", "gap", "invented", "too long", "early end"],
)
def test_a_receiver_reads_a_prefix_of_a_stream(reads, outcome, expected):
    steps = [("b", ReadStream("s", start, size)) for start, size in reads]
    assert broken(("a", WriteStream("s", 10), outcome), *steps) == expected


SERVE = ("a", StartModel("m", "one"))
STOP = ("a", EndModel("m", "one"))
USE = UseModel("m", "one")


def test_a_stopped_model_answers_only_where_the_stop_has_not_arrived():
    assert broken(SERVE, STOP, ("b", USE), ("b", UseModel("m"), "gone")) == []
    assert broken(SERVE, STOP, fault("kill", "a"), ("a", USE)) == [STOP_IS_FINAL]
    assert broken(SERVE, STOP, ("b", USE, "final")) == [STOP_IS_FINAL]


def test_a_stopped_model_may_be_served_again():
    assert broken(SERVE, STOP, SERVE, ("a", USE, "final")) == []


def test_a_stop_may_be_lost_with_the_disk_that_held_it():
    assert broken(SERVE, STOP, fault("wipe", "a"), ("b", USE, "final")) == []


def test_the_model_of_a_revoked_node_stops():
    assert broken(SERVE, fault("revoke", "a"), ("b", USE, "final")) == [STOP_IS_FINAL]


def test_one_name_means_one_model_in_the_end():
    both = (SERVE, ("b", StartModel("m", "two")), ("a", USE, "final"))
    assert broken(*both, ("b", UseModel("m", "two")), ("b", USE, "final")) == []
    assert broken(*both, ("b", UseModel("m", "two"), "final")) == [ONE_MODEL]


# --- files --------------------------------------------------------------------------------------


def test_a_history_reads_back_as_it_was_written():
    entries = history(SUBMIT, fault("kill", "a"), send("1", "s"), DONE, AT_SINK, NOWHERE, EMPTY)
    assert parse_history(to_json_lines(entries).decode()) == entries


def test_a_line_that_is_no_entry_is_named():
    text = to_json_lines(history(SUBMIT)).decode() + '{"at": 1}\n'
    with pytest.raises(InputError, match="line 3"):
        parse_history(text)
