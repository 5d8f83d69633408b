"""The record of passes matches links with predictions. Expected values are worked out by hand."""

from collections.abc import Sequence

import msgspec
import pytest

from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.daemon.api.schema.passes import PassRow
from meshd.daemon.handlers.passes import pass_row, summarize
from meshd.daemon.pass_log import PASSES_MAX, Excuse, PassLog, RecordedPass, SavedPasses
from protocols.types import SECOND

Spans = Sequence[tuple[int, int]]


def contact(begin_s: int, finish_s: int, site: str = "sat", node: str = "n") -> RecordedPass:
    return RecordedPass(site, begin_s * SECOND, finish_s * SECOND, node)


def play(
    log: PassLog,
    plan: Sequence[RecordedPass],
    links: Spans,
    span_s: tuple[int, int],
    excuses: Sequence[tuple[int, int, Excuse]] = (),
) -> PassLog:
    """Update a log every second of a span, with links to the node "n" at the given times."""
    for second in range(span_s[0], span_s[1] + 1):
        now = second * SECOND
        excuse = next((why for since, until, why in excuses if since <= second < until), "")
        due = [p for p in plan if p.finish > log.updated_at and p.begin <= now + PASS_TOLERANCE_NS]
        log.update(
            [msgspec.structs.replace(p, excuse=excuse if p.begin <= now else "") for p in due], now
        )
        for up_s, down_s in links:
            if second == up_s:
                log.on_link_up("n", now)
            elif second == down_s:
                log.on_link_down("n", now)
    return log


def rows(log: PassLog) -> list[PassRow]:
    return [pass_row(view, log.slack_ns) for view in log.view(log.updated_at)]


@pytest.mark.parametrize(
    ("links", "outcome", "message", "offsets_s"),
    [
        ([(303, 597)], "as-predicted", "as predicted", (3, -3)),
        ([(120, 780)], "as-predicted", "as predicted", (-180, 180)),
        ([(10, 2_000)], "as-predicted", "as predicted", (-180, 180)),
        ([(130, 140), (150, 600)], "as-predicted", "as predicted", (-170, 0)),
        ([(304, 600)], "late", "late by 4 s", (4, 0)),
        ([(700, 750)], "late", "late by 400 s", (400, 150)),
        ([(260, 560)], "early", "ended early by 40 s", (-40, -40)),
        ([(320, 595)], "late", "late by 20 s, ended early by 5 s", (20, -5)),
        (
            [(300, 400), (430, 500), (515, 600)],
            "interrupted",
            "interrupted 2 times for 45 s",
            (0, 0),
        ),
        ([], "missed", "missed", (None, None)),
        ([(10, 119), (780, 790)], "missed", "missed", (None, None)),
    ],
)
def test_pass_from_300_to_600_s_is_judged_by_its_links(
    links: Spans, outcome: str, message: str, offsets_s: tuple[int, int]
):
    log = play(PassLog(0), [contact(300, 600)], links, (0, 800))
    [row] = rows(log)
    assert (row.outcome, row.message) == (outcome, message)
    assert (row.start_offset_s, row.end_offset_s) == offsets_s
    assert log.counts == {outcome: 1}


def test_longer_tolerance_gives_a_later_link_to_its_pass():
    log = PassLog(0, tolerance_ns=300 * SECOND)
    assert play(log, [contact(300, 600)], [(850, 890)], (0, 900)).counts == {"late": 1}


def test_pass_is_in_progress_and_not_counted_until_no_link_can_belong_to_it():
    log = PassLog(0)
    seen = []
    for span_s in ((0, 299), (300, 310), (311, 350), (351, 410), (411, 610), (611, 779)):
        play(log, [contact(300, 600)], [(320, 400), (420, 605)], span_s)
        seen += [(row.message, row.actual_end) for row in rows(log)]
    assert seen == [
        ("in progress, no link yet", None),
        ("in progress, late by 20 s", None),
        ("in progress, link down, late by 20 s", "1970-01-01T00:06:40.000Z"),
        *[("interrupted once for 20 s, late by 20 s", "1970-01-01T00:10:05.000Z")] * 2,
    ]
    assert not log.counts


def test_close_passes_of_one_site_divide_the_gap_between_them():
    log = play(PassLog(0), [contact(300, 400), contact(500, 600)], [(300, 600)], (0, 800))
    assert [(row.start_offset_s, row.end_offset_s) for row in rows(log)] == [(0, 50), (-50, 0)]


@pytest.mark.parametrize(
    ("excuse", "links", "outcome"),
    [
        ((250, 700, "outage"), [], "outage"),
        ((400, 450, "outage"), [(300, 400), (450, 600)], "outage"),
        ((250, 700, "no-node"), [], "no-node"),
        ((250, 310, "outage"), [], "missed"),
    ],
)
def test_excuse_is_told_apart_from_a_fault_unless_the_link_was_due_for_long(
    excuse: tuple[int, int, Excuse], links: Spans, outcome: str
):
    log = play(PassLog(0), [contact(300, 600)], links, (0, 800), [excuse])
    assert [row.outcome for row in rows(log)] == [outcome]
    assert summarize(log.view(log.updated_at), log.slack_ns).measured == 0


def test_renewed_plan_that_cuts_off_the_start_continues_the_pass():
    cut = msgspec.structs.replace
    log = play(PassLog(0), [cut(contact(300, 500), is_finish_known=False)], [(300, 0)], (1, 400))
    assert rows(log)[0].predicted_end is None
    play(log, [cut(contact(360, 600), is_begin_known=False)], [(0, 600)], (401, 800))
    [row] = rows(log)
    assert (row.outcome, row.start_offset_s, row.end_offset_s) == ("as-predicted", 0, 0)


def test_new_elements_move_a_pass_to_come_and_drop_one_that_is_withdrawn():
    log = play(PassLog(0), [contact(300, 600), contact(310, 610, "other", "m")], [], (0, 200))
    play(log, [contact(340, 640)], [(340, 640)], (201, 900))
    assert [(row.peer, row.outcome) for row in rows(log)] == [("sat", "as-predicted")]


def test_restart_keeps_the_record_and_excuses_the_passes_of_the_stop():
    plan = [contact(begin, begin + 100) for begin in (100, 600, 1_100, 1_600)]
    before = play(PassLog(0), plan, [(120, 200), (600, 2_000)], (0, 650))
    saved = msgspec.json.encode(before.saved("here", plan[2:], 2_000 * SECOND))
    after = PassLog(1_400 * SECOND)
    after.restore(msgspec.json.decode(saved, type=SavedPasses))
    play(after, plan[3:], [(1_600, 1_700)], (1_400, 1_900))
    assert [row.message for row in rows(after)] == [
        "late by 20 s",
        "this daemon was not running for part of it",
        "this daemon was not running",
        "as predicted",
    ]
    assert after.since == 0
    set_back = PassLog(50 * SECOND)
    set_back.restore(msgspec.json.decode(saved, type=SavedPasses))
    assert rows(set_back) == []


def test_a_boot_with_a_date_in_the_past_hides_the_record_and_keeps_it():
    before = play(PassLog(0), [contact(300, 600)], [(300, 600)], (0, 900))
    wrong = PassLog(50 * SECOND)
    wrong.restore(before.saved("here", [], 900 * SECOND), follows_utc=True)
    assert wrong.view(50 * SECOND) == []
    right = PassLog(1_000 * SECOND)
    right.restore(wrong.saved("here", [], 50 * SECOND), follows_utc=True)
    assert [each.outcome for each in right.view(1_000 * SECOND)] == ["as-predicted"]


def test_pass_during_which_the_machine_slept_is_not_missed():
    log = play(PassLog(0), [contact(300, 600)], [], (0, 100))
    assert play(log, [contact(300, 600)], [], (900, 901)).counts == {"not-running": 1}


def test_record_is_bounded_and_vacant_sites_displace_no_node():
    log = PassLog(0, speed=1_000)
    log.update([], 0)
    for number in range(1, 3 * PASSES_MAX):
        node = "n" if number <= PASSES_MAX + 1 else ""
        log.update(
            [contact(1_000 * number - 500, 1_000 * number - 400, node=node)],
            1_000 * number * SECOND,
        )
    assert summarize(log.view(log.updated_at), log.slack_ns).outcomes == {
        "missed": PASSES_MAX,
        "no-node": PASSES_MAX,
    }
    assert log.since == 600 * SECOND


@pytest.mark.parametrize(
    ("start_s", "end_s", "trend"),
    [(40, 40, "late"), (-40, -40, "early"), (20, 0, "short"), (0, -5, "short"), (-30, 30, None)],
)
def test_trend_is_that_of_the_median_pass(start_s: int, end_s: int, trend: str | None):
    plan = [contact(begin, begin + 100) for begin in (200, 700, 1_200)]
    links = [(200, 300), (700 + start_s, 800 + end_s), (1_200 + start_s, 1_300 + end_s)]
    log = play(PassLog(0), plan, links, (0, 1_500))
    summary = summarize(log.view(log.updated_at), log.slack_ns)
    assert (summary.start_offset_s, summary.end_offset_s, summary.trend) == (start_s, end_s, trend)
    assert summarize(log.view(log.updated_at)[1:], log.slack_ns).trend is None
