"""Tests the usage ledger in simulated meshes, against the receipts that the nodes signed."""

from dataclasses import replace
from random import Random

import pytest

from meshd.core import Effect, Event, JobCancelled, JobForgotten, JobSubmitted, Started
from meshd.node.node import Node
from meshd.scheduler.jobs import ledger
from meshd.scheduler.jobs.ledger import LedgerEntry, Submitter, UsageLedger, ledger_entries
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.states import JobStatus, Phase, ShardRow
from protocols.receipt import WorkReceipt, read_receipt
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.world import World
from tests.scheduler.jobs.failing_sweeps import BAD, ended, retry, submit, sweep
from tests.scheduler.jobs.ring_worlds import NAMES, ring


class Books:
    """The ledger of every simulated node, and every receipt that any node has made."""

    def __init__(self) -> None:
        self.ledgers: dict[Node, UsageLedger] = {}
        self.made: list[WorkReceipt] = []

    def entries(self, world: World, name: str) -> list[LedgerEntry]:
        entries = map(ledger_entries.decode, self.ledgers[world.node(name)].entries())
        return sorted(entries, key=lambda entry: entry.accepted_at)


@pytest.fixture
def books(monkeypatch: pytest.MonkeyPatch) -> Books:
    """Give each node a ledger whose rows join its commits, as a daemon's driver does."""
    books = Books()
    handle = Node.handle
    make_receipt = ReceiptSigner.receipt

    def handle_with_ledger(node: Node, event: Event, now: int) -> list[Effect]:
        if isinstance(event, Started):
            books.ledgers[node] = UsageLedger(node.scheduler)
            books.ledgers[node].restore(event.rows, now)
        effects = handle(node, event, now)
        for _, change, caused in node.requests.performed:
            if isinstance(change, JobSubmitted):
                books.ledgers[node].open_entry(caused, Submitter("ada"))
        return [*effects, *books.ledgers[node].observe(event, effects, Submitter("ada"))]

    def noted_receipt(*arguments: object) -> WorkReceipt | None:
        receipt = make_receipt(*arguments)
        books.made += [receipt] if receipt else []
        return receipt

    monkeypatch.setattr(Node, "handle", handle_with_ledger)
    monkeypatch.setattr(ReceiptSigner, "receipt", noted_receipt)
    return books


def restart(world: World, name: str) -> None:
    world.run_for(SECOND)
    world.kill(name)
    world.restart(name)
    world.run_for(SECOND)


def test_a_retry_counts_only_its_own_receipts_and_entries_outlive_their_jobs(books: Books) -> None:
    world = ring(("a", "d"))
    job = submit(world, sweep(BAD, 1, 1), retries=0)
    ended(world, job)
    attempt = retry(world, job, "a")
    rows = ended(world, attempt).rows
    for name in (job, attempt):
        world.post(world.host("a"), JobForgotten(name))
    restart(world, "a")
    entries = books.entries(world, "a")
    assert world.node("a").scheduler.find(job) is None
    assert [(e.job, e.attempt, e.status, e.receipts, e.submitter) for e in entries] == [
        (job, 1, JobStatus.FAILED, 2, "ada"),
        (job, 2, JobStatus.COMPLETED, 1, "ada"),
    ]
    assert sum(entry.wall_ns for entry in entries) == sum(each.wall_ns for each in books.made)
    hops = sum(row.byte_hops + read_receipt(row.receipt).input_byte_hops for row in rows)
    assert sum(entry.byte_hops for entry in entries) == hops > 0
    assert books.entries(world, "d") == []


def test_a_cancelled_job_keeps_its_receipts_and_a_refused_job_has_no_entry(books: Books) -> None:
    world = ring(("a", "d"))
    job = submit(world, sweep(1, 4), verify="dup")
    world.run_for(3 * SECOND)
    world.node("a").handle(JobSubmitted(job, b""), world.now)
    world.post(world.host("a"), JobCancelled(job))
    restart(world, "a")
    (entry,) = books.entries(world, "a")
    assert entry.status is JobStatus.CANCELLED
    assert entry.receipts == len(books.made) > 0


def test_the_oldest_entries_are_dropped_and_the_ledger_remembers_that(books, monkeypatch) -> None:
    monkeypatch.setattr(ledger, "LEDGER_ENTRIES_MAX", 2)
    world = ring(("a", "d"))
    views = [ended(world, submit(world, sweep(0.1))) for _ in range(4)]
    restart(world, "a")
    head = books.ledgers[world.node("a")].head
    assert [entry.job for entry in books.entries(world, "a")] == [view.job for view in views[2:]]
    assert (head.dropped, head.dropped_until) == (2, views[1].row.submitted_at)


def test_a_result_without_a_receipt_makes_an_entry_incomplete(books: Books) -> None:
    world = ring(("a", "d"))
    view = ended(world, submit(world, sweep(0.1)))
    assert books.entries(world, "a")[0].is_complete
    from_child = replace(view, rows=(ShardRow(Phase.DELIVERED),))
    assert ledger._lacks_receipts(from_child, is_led=True)


def test_a_damaged_row_is_counted_and_hidden_from_the_node() -> None:
    book = UsageLedger(ring(("a",)).node("a").scheduler)
    rows = (("job/j", b"x"), ("usage/entry/000000000007", b"\xc1"), ("usage/head", b""))
    assert book.restore(rows, SECOND) == rows[:1]
    assert (book.unreadable, book.entries()) == (2, [])


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.extended) for n in range(4, 30))]
)
def test_each_receipt_is_counted_once_across_crashes_and_takeovers(books: Books, seed: int) -> None:
    """The accepting node crashes at a random time, and returns before or after a takeover."""
    rng = Random(seed)
    world = ring(seed=seed)
    job = submit(world, sweep(*(rng.uniform(0.5, 4) for _ in range(24))), deadline_s=120.0)
    world.run_for(rng.randrange(1_000, 12_000) * MILLISECOND)
    world.kill("a")
    world.run_for([0, 10, 20, 60][seed % 4] * SECOND)
    world.restart("a")
    rows = ended(world, job).rows
    world.run_for(5 * MINUTE if books.entries(world, "a")[0].status == "running" else SECOND)
    (entry,) = books.entries(world, "a")
    assert entry.status is not JobStatus.RUNNING
    assert entry.receipts <= len(books.made)
    assert entry.wall_ns <= sum(each.wall_ns for each in books.made)
    if entry.is_complete:
        assert entry.status is JobStatus.COMPLETED
        assert entry.receipts >= len(rows)
        assert entry.wall_ns >= sum(row.wall_ns for row in rows)
    assert entry.is_complete or seed % 4 > 1
    assert not any(books.entries(world, name) for name in NAMES[1:])
