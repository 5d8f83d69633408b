"""Tests of rejections, answers, busy nodes and updates, on a service without guardians."""

from dataclasses import replace

import pytest
from msgspec import msgpack

from meshd.core import (
    ServiceEnded,
    ServiceRequested,
    ServiceUpdateWanted,
    ServiceWanted,
    ShardFinished,
)
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.services.batch_size import TAKEN_MAX
from meshd.scheduler.services.service import LOGGED_TURNS_MAX
from meshd.scheduler.services.status import describe_failure, status_of
from meshd.scheduler.services.unguarded import OUTCOMES_MAX
from protocols.bounds import TEXT_MAX
from protocols.job import ANSWERS_BYTES_MAX, ANSWERS_OVERFLOW, TurnFault, TurnOutput
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.service import NEVER_S
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.engine.modelled_shards import ModelledWorkers
from sim.world import World

pytestmark = pytest.mark.long

TIMEOUT_S = 3


class Bank:
    """A service of node "a" whose modelled program obeys the words of its command."""

    def __init__(self, patch):
        self.broken = set()
        self.asked = 0
        run = ModelledWorkers.run
        result = ModelledWorkers._result

        def hanging(workers, shard):
            run(workers, replace(shard, estimate_ns=HOUR) if "hang" in shard.command else shard)

        def answering(workers, shard, took_ns, code):
            if not shard.command or code != "ok":
                return result(workers, shard, took_ns, code)
            host = workers.host.name
            if "no" in shard.command or shard.command == ("needy",) or host in self.broken:
                return ShardFinished(
                    shard.run, "command-failed", "overdrawn", turn=TurnOutput(None, "no!")
                )
            lines = "".join(f"{text}\n" for text in shard.command[1:] if text != "mute")
            if len(lines.encode()) > ANSWERS_BYTES_MAX:
                return ShardFinished(
                    shard.run,
                    "bad-answers",
                    ANSWERS_OVERFLOW,
                    turn_fault=TurnFault(is_overflow=True),
                )
            turn = TurnOutput(lines.encode() if shard.command[1:] else None, "ran")
            if shard.command[0] == "blank":
                return replace(
                    workers._stored(shard, took_ns, b"", workers._read(shard)), turn=turn
                )
            return replace(result(workers, shard, took_ns, code), turn=turn)

        patch.setattr(ModelledWorkers, "run", hanging)
        patch.setattr(ModelledWorkers, "_result", answering)

    def start(self, names="ab", hosts="", word="bank", state=None, **keys):
        world = self.world = World(1, start=1_000 * SECOND)
        for name in names:
            world.add(name)
            config = world.host(name).config
            world.host(name).config = replace(config, work=WorkPolicy(1))
        world.start()
        for name in names[1:]:
            world.connect("a", name, 5 * MILLISECOND)
        world.run_for(2 * SECOND)
        wanted = ServiceWanted("bank", self.spec(word, hosts, **keys), HOUR)
        self.send(replace(wanted, state=world.store("a", state)) if state else wanted)
        world.run_for(SECOND)
        return self.service

    def spec(self, word, hosts="", **keys):
        keys |= {"model": self.world.store("a", word.encode()), "placement": self.on(hosts)}
        shards = (ShardSpec(command=(word,)),)
        return msgpack.encode(
            JobSpec(
                "bank", "onnx", shards, estimate_s=0.02, limits=Limits(wall_s=TIMEOUT_S), **keys
            )
        )

    def on(self, hosts):
        return PlacementSpec(nodes=tuple(self.world.host(name).id for name in hosts))

    @property
    def service(self):
        return self.world.node("a").services.view()[0]

    @property
    def host(self):
        return self.world.name_of(self.service.row.node)

    @property
    def status(self):
        node = self.world.node("a")
        return status_of(self.service, node.router.cluster, node.services.passes, self.world.now)

    def send(self, event):
        self.world.inject(self.world.host("a"), event)

    def ask(self, *texts, wait_s=1):
        """Send requests at once, and return the code or answer of each, or None if it waits."""
        ids = [str(self.asked + number) for number in range(len(texts))]
        self.asked += len(texts)
        for request, text in zip(ids, texts, strict=True):
            self.send(ServiceRequested("bank", request, text))
        self.world.run_for(round(wait_s * SECOND))
        return [each and (each.code or each.answer) for each in map(self.service.outcomes.get, ids)]

    def update(self, word, hosts=""):
        until = self.world.now + 2 * SECOND
        self.send(ServiceUpdateWanted("bank", word, self.spec(word, hosts), until))

    def occupy(self, name):
        spec = JobSpec(
            "job", "onnx", (ShardSpec(),), estimate_s=50, placement=self.on(name), guardians=1
        )
        self.world.submit(name, spec)


@pytest.fixture
def bank(monkeypatch):
    return Bank(monkeypatch)


@pytest.mark.parametrize("retries", [0, 2])
def test_rejections_cause_no_backoff_no_exclusion_and_no_turn(bank, retries):
    service = bank.start(retries=retries)
    assert bank.ask("no", "x", "mute", "no") == [
        "command-failed",
        b"x",
        "bad-answers",
        "command-failed",
    ]
    assert service.outcomes["0"].message == "overdrawn" and service.log[1].stderr == "no!"
    assert not (service.excluded or service.failures or service.blame.suspects)
    assert (len(service.tenures), service.row.turn) == (1, 2)


@pytest.mark.parametrize("texts", [("hang", "y"), ("x", "no", *"abcdefghijkl", "hang", "no", "y")])
def test_a_hanging_request_costs_two_timeouts(bank, texts):
    bank.start("a", deadline_s=TIMEOUT_S)
    codes = {"no": "command-failed", "hang": "wall-limit"}
    assert bank.ask(*texts, wait_s=2 * TIMEOUT_S + 1) == [codes.get(x, x.encode()) for x in texts]


def test_a_broken_node_or_program_gets_no_request_rejected(bank):
    service = bank.start()
    bank.broken = {bank.host}
    assert bank.ask("x") == [b"x"]
    bank.broken = {"a", "b"}
    assert bank.ask("y") == [None] and "overdrawn" in bank.status.message
    bank.world.run_while(lambda: service.trial is None, bank.world.now + 9 * SECOND)
    bank.broken = set()  # The node recovers between the turn and its trial.
    bank.ask()
    assert service.outcomes["1"].answer == b"y"


def test_a_program_that_fails_without_requests_can_still_reject_one(bank):
    bank.start("a", word="needy")
    assert bank.ask("no", "x", wait_s=20) == ["command-failed", b"x"]


@pytest.mark.parametrize("lead_ms", [15, 1_500])
def test_a_turn_goes_to_a_free_node_and_says_if_there_is_none(bank, lead_ms):
    service = bank.start("abc", hosts="bc")
    bank.ask("w", wait_s=0.1)
    bank.occupy(bank.host)
    bank.world.run_for(lead_ms * MILLISECOND)
    assert bank.ask("x", wait_s=3) == [b"x"]
    assert service.tenures[-1].why == "busy" and not service.excluded
    bank.occupy(bank.host)
    bank.ask()
    assert bank.ask("y", wait_s=3) == [None] and "no node is free" in bank.status.message


def test_an_update_needs_a_good_trial_and_keeps_the_state_but_no_old_blob(bank):
    service = bank.start("a", state=b"saved")
    before = service.row
    for word, code in (("no", "command-failed"), ("hang", "wall-limit"), ("new", "")):
        assert service.row.spec == before.spec
        bank.update(word)
        bank.ask(wait_s=TIMEOUT_S + 1)
        assert service.outcomes[word].code == code and not service.excluded
    assert (service.row.state, service.row.turn, service.row.version) == (before.state, 1, 1)
    assert bank.ask("x", wait_s=60) == [b"x"]
    assert set(bank.world.host("a").blobs.cids()) == {service.row.state, service.row.spec.model}


@pytest.mark.parametrize(
    ("word", "requests", "code"),
    [("bank", ["x"], "bad-service"), ("bank", [], ""), ("blank", ["x"], "")],
    ids=["a state beside answers", "no answers", "an empty state"],
)
def test_an_update_may_not_erase_a_state_that_is_more_than_an_answer(bank, word, requests, code):
    service = bank.start("a", word=word)
    bank.ask(*requests)
    bank.update("blank")
    bank.ask()
    assert service.outcomes["blank"].code == code
    assert [each.code for each in service.log if each.kind == "update"] == [code]


def test_an_update_waits_for_a_long_turn_but_not_for_a_busy_node(bank):
    service = bank.start("a")
    bank.ask("hang", wait_s=0.1)
    bank.update("new")
    bank.ask(wait_s=4 * TIMEOUT_S)
    assert service.outcomes["new"].code == ""
    bank.occupy("a")
    bank.ask()
    bank.update("late")
    bank.ask(wait_s=4)
    assert service.outcomes["late"].code == "time-out" and service.row.version == 1


def test_spot_checks_stall_no_turn(bank):
    bank.start(verify="spot:0.999")
    assert bank.ask("x") == [b"x"]


def test_an_update_repairs_a_program_that_never_got_past_its_initial_state(bank):
    saved = bank.start("a", word="no", state=b"saved").row.state
    bank.ask("x", wait_s=40)
    bank.update("new")
    bank.update("rival")
    bank.ask()
    service = bank.service
    assert service.outcomes["0"].answer == b"x"
    assert service.outcomes["rival"].code == "update-in-progress"
    maker = bank.world.node("a").scheduler.coordinator.find(service.row.maker)
    assert saved and maker.row.spec.shards[0].input == saved


def test_a_restart_does_not_take_a_trial_for_a_turn(bank):
    before = bank.start(hosts="b").row
    bank.update("hang", "b")
    bank.ask(wait_s=0.5)
    bank.world.kill("a")
    bank.world.restart("a")
    bank.ask(wait_s=2 * TIMEOUT_S)
    assert bank.service.row.spec == before.spec and not any(x.code for x in bank.service.log)


def test_a_stop_ends_the_requests_and_a_namesake_releases_the_state(bank):
    first = bank.start("a")
    bank.ask("hang")
    bank.send(ServiceEnded("bank"))
    bank.send(ServiceWanted("bank", bank.spec("other"), HOUR))
    bank.ask()
    assert first.outcomes["0"].code == "not-running"
    assert bank.world.node("a").scheduler.coordinator.find(first.row.maker) is None


def test_the_log_the_outcomes_and_messages_are_bounded(bank):
    service = bank.start("a")
    bank.ask(*["no"] * (LOGGED_TURNS_MAX // 2), wait_s=3)
    assert len(service.log) == LOGGED_TURNS_MAX and service.log[0].turn == 2
    bank.send(ServiceEnded("bank"))
    assert bank.ask(*"x" * OUTCOMES_MAX)[0] == "not-running" and "0" not in service.outcomes
    message = describe_failure("bank", service.row.spec, "crashed", "x" * TEXT_MAX + "end")
    assert len(message) == TEXT_MAX and message.endswith("end")


def test_a_quick_program_gets_the_largest_batches(bank):
    service = bank.start("a")
    assert bank.ask(*"x" * 150) == [b"x"] * 150
    assert max(each.requests for each in service.log) == TAKEN_MAX


def test_answers_that_overflow_shrink_the_batch_and_blame_no_request(bank):
    service = bank.start("a")
    long = "é" * 1_000
    assert bank.ask("x", *[long] * 20) == [b"x", *[long.encode()] * 20]
    runs = [(each.requests, each.code) for each in service.log]
    assert runs[2:] == [(20, "bad-answers"), (5, ""), (8, ""), (7, "")]


def test_an_idle_service_sleeps_until_its_turn_or_for_good_if_it_takes_none(bank):
    service = bank.start("a")
    world = bank.world
    assert world.node("a").services.next_deadline() == service.due_at
    until = world.now + SECOND
    bank.send(ServiceUpdateWanted("bank", "new", bank.spec("new"), until, NEVER_S * SECOND))
    world.run_for(SECOND)
    assert world.node("a").services.next_deadline() is None
    world.kill("a")
    world.restart("a")
    world.run_for(2 * SECOND)
    assert (bank.status.turn, bank.status.message) == (1, "")
    assert bank.ask("x") == [b"x"]
    assert world.node("a").services.next_deadline() is None
