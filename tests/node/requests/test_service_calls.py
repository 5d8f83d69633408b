"""Tests that any node can read, ask, update, stop and remove a service."""

import re

import pytest
from msgspec import msgpack

from meshd.core import (
    OwnerKind,
    PayloadArrived,
    PayloadOffered,
    Persist,
    RequestAbandoned,
    ServiceCalled,
    ShardFinished,
)
from meshd.core.operator_requests import StartService
from meshd.core.requests import RequestCaller
from meshd.core.service_calls import CallService
from meshd.core.trust.trust import Trust
from meshd.scheduler.services import blob_leases, caller, replies
from meshd.scheduler.services.guarded import removals
from meshd.scheduler.services.guarded.record import ANSWERS_KEPT
from meshd.scheduler.services.server import CallServer
from meshd.scheduler.services.service import LoggedTurn
from protocols.bounds import PAYLOAD_BYTES_MAX
from protocols.cid import cid_of
from protocols.codecs import SERVICE_CALLS
from protocols.features import may_know_service, service_features
from protocols.job import TurnOutput
from protocols.jobspec import JobSpec, ShardSpec
from protocols.service import SERVICE_CALL_PORT, ServiceCall, ServiceReply
from protocols.types import MINUTE, SECOND
from sim.engine.modelled_shards import ModelledWorkers
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.scenario.actions.faults import Pause, Resume
from sim.world import World
from tests.odd_peers.scene import begin_request
from tests.orbits.contacts.skies import NOON
from tests.sim.lattice_worlds import mesh
from tests.sim.sample_worlds import WORKER

pytestmark = pytest.mark.long

NAMES = "abcde"


def request(world, at, body):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(at, body, "call"), watcher)
    world.run_while(lambda: not answers, world.now + 2 * MINUTE)
    return answers[0]


def program(world, at, *command):
    model = world.store(at, f"model {command}".encode())
    shards = (ShardSpec(command=command),)
    return msgpack.encode(JobSpec("x", WORKER.kinds[0], shards, model=model, estimate_s=0.1))


def start(world, at, guardians=3, command=(), **keys):
    spec = program(world, at, *command)
    return request(world, at, StartService("x", spec, 600.0, guardians=guardians, **keys))


def update(world, at, word, **keys):
    spec = program(world, at, word)
    return request(world, at, CallService("x", "update", word, spec=spec, **keys))


def say(world, at, text, address="x"):
    """Ask without an id, as a service without guardians requires."""
    call = CallService(address, "ask", str(world.now), text, is_anonymous=True, wants_state=True)
    return request(world, at, call)


def ask(world, at, id, address="x", text="hi", wait_s=30.0):
    return request(world, at, CallService(address, "ask", id, text, wait_s))


@pytest.fixture
def world():
    world = World(1, start=NOON)
    for name in NAMES:
        world.add(name, work=WORKER)
    world.start()
    for index, name in enumerate(NAMES):
        for other in NAMES[:index]:
            world.connect(name, other)
    world.run_for(3 * SECOND)
    return world


def outsiders(started):
    return sorted(set(NAMES) - {each.name for each in started.status.guardians})


def test_a_request_repeated_elsewhere_after_a_takeover_gets_the_first_answer(world):
    one, other = outsiders(start(world, "a"))
    first = ask(world, one, "1")
    world.destroy("a")
    second = ask(world, one, "2")
    again = ask(world, other, "1")
    assert second.turn == first.turn + 1
    assert first.head and (again.turn, again.head) == (first.turn, first.head)
    assert ask(world, other, "1", text="bye").code == "request-exists"


def test_a_side_without_a_majority_refuses_and_shows_its_old_state(world):
    near, far = outsiders(start(world, "a"))
    before = ask(world, near, "1")
    world.partition(["a", near])
    cut_at = world.now
    assert ask(world, near, "2", wait_s=15).code == "outcome-unknown"
    assert ask(world, near, "3", wait_s=5).code == "no-quorum"
    assert ask(world, far, "4").turn == before.turn + 1
    stale = request(world, near, CallService("x", "show")).status
    assert not stale.is_current and stale.turn == before.turn and 0 < stale.stored_at < cut_at
    world.heal()
    assert ask(world, near, "3", text="unused id", wait_s=90).turn == before.turn + 2


def test_a_reused_name_means_the_new_service_and_an_identity_the_old_one(world):
    old = start(world, "a")
    one, other = outsiders(old)
    assert request(world, one, CallService("x", "stop")).status.is_stopped
    new = start(world, other)
    assert {ask(world, name, name).address for name in NAMES} == {new.address} != {old.address}
    assert ask(world, one, "1", old.address).code == "not-running"


def test_only_a_forced_stop_frees_the_name_of_a_service_without_a_majority(world):
    old = start(world, "a")
    one, other = outsiders(old)
    ask(world, other, "1")
    for guardian in old.status.guardians[1:]:
        world.destroy(guardian.name)
    world.run_for(10 * SECOND)
    assert start(world, other).code == "service-exists"
    assert "--force" in request(world, one, CallService("x", "stop", wait_s=5)).message
    forced = request(world, one, CallService("x", "stop", wait_s=5, force=True))
    assert not forced.status.is_stopped and "deleted at a" in forced.warnings[0]
    assert start(world, other).address == ask(world, "a", "1").address != old.address


def test_a_replaced_origin_learns_of_a_stop_without_being_asked(world):
    start(world, "a")
    world.kill("a")
    world.run_for(3 * MINUTE)
    assert request(world, "b", CallService("x", "stop")).status.is_stopped
    world.restart("a")
    world.run_for(MINUTE)
    assert [group.is_stopped for group in world.node("a").service_calls.server.listed()] == [True]
    assert world.node("a").service_calls.next_deadline() is None


@pytest.mark.extended
def test_a_far_station_of_a_lattice_follows_an_address_whose_leader_is_lost():
    world = mesh()
    started = start(world, "London")
    assert not started.warnings and "London" not in started.address
    assert "give the address" in ask(world, "Sydney", "1").message
    first = ask(world, "Sydney", "1", started.address)
    world.destroy(first.status.leader.name)
    assert ask(world, "Sydney", "2", started.address).turn == first.turn + 1
    assert request(world, "Sydney", CallService("x", "stop")).status.is_stopped
    world.run_for(MINUTE)
    assert world.node("London").guarded.view()[0].is_stopped
    state = call(world, "Sydney", "remove").state
    world.run_for(MINUTE)
    assert not holders(world, state) and not world.node("London").guarded.view()


def test_only_the_replies_of_asked_nodes_to_the_latest_calls_are_kept(world, monkeypatch):
    monkeypatch.setattr(caller, "CALLS_MAX", 2)
    machine = world.node("a").service_calls
    asked, other = (world.host(name).id for name in "bc")

    def receive(source, payload):
        arrived = PayloadArrived("p", source, SERVICE_CALL_PORT, payload, world.now, (), ())
        return machine.handle(arrived, world.now)

    sent = [ServiceCall(number, "find", "x") for number in (1, 2, 3)]
    for call in sent:
        machine.handle(ServiceCalled((asked,), call), world.now)
        for source in (asked, other):
            receive(source, SERVICE_CALLS.encode(ServiceReply(call.number)))
    assert [list(machine.caller.replies_to(call)) for call in sent] == [[], [asked], [asked]]
    assert [note.code for note in receive(asked, b"\x01")] == ["bad-message"]


def test_one_short_feature_advertises_any_number_of_services():
    names = [f"service-{number}" for number in range(300)]
    (feature,) = service_features(names)
    assert len(feature) < 80 and all(may_know_service([feature], name) for name in names)
    assert not may_know_service(service_features(["x"]), "y")
    assert not may_know_service(["services.?"], "x")


def test_a_request_that_fails_its_turns_stays_failed_and_the_service_goes_on(world, monkeypatch):
    result = ModelledWorkers._result

    def failing(self, shard, took_ns, code):
        return result(self, shard, took_ns, "wall-limit" if "bad" in shard.command else code)

    start(world, "a")
    first = ask(world, "e", "1")
    with monkeypatch.context() as patch:
        patch.setattr(ModelledWorkers, "_result", failing)
        assert ask(world, "e", "2", text="bad").code == "wall-limit"
    world.destroy("a")
    assert ask(world, "e", "2", text="bad").code == "wall-limit"
    assert ask(world, "e", "3").turn > first.turn


@pytest.fixture
def echo(monkeypatch):
    """Run a program with a large state that answers unless it is "mute", and fails on "bad"."""

    def run(self, shard, took_ns, _):
        word, *texts = shard.command
        if "bad" in shard.command:
            turn = TurnOutput(answers=None, stderr="no funds")
            return ShardFinished(shard.run, "command-failed", "no funds", turn=turn)
        state = shard.run.encode().ljust(20_000)
        answers = "".join(f"{word} {text}\n" for text in texts).encode()
        turn = TurnOutput(answers=None if word == "mute" else answers, stderr="")
        return ShardFinished(shard.run, "ok", "", self.store(state), len(state), took_ns, turn=turn)

    monkeypatch.setattr(ModelledWorkers, "_result", run)


def far_node(world, started):
    """Return a node that neither guards nor manages a service, once it has heard of that."""
    world.run_for(2 * SECOND)
    return outsiders(started)[0] if hasattr(started, "status") else "e"


def effects_at_a(world, call):
    payload = SERVICE_CALLS.encode(call)
    arrived = PayloadArrived("p", world.host("e").id, SERVICE_CALL_PORT, payload, world.now, (), ())
    return world.node("a").service_calls.handle(arrived, world.now)


def downloads(world):
    return [
        key for name in NAMES for key in world.node(name).blobs.holds.of_kind(OwnerKind.DOWNLOAD)
    ]


@pytest.mark.parametrize("guardians", [1, 3])
def test_any_node_updates_a_service_and_reads_its_log_and_last_state(world, echo, guardians):
    far = far_node(world, start(world, "a", guardians, ["one"]))
    assert say(world, "a", "hi").answer == b"one hi"
    assert "no funds" in say(world, "a", "bad").message
    assert "no funds" in update(world, far, "bad").message
    status = update(world, far, "two", every_s=500).status
    assert (status.version, status.every_ns, status.ids_max) == (
        1,
        500 * SECOND,
        20_000 * (guardians > 1),
    )
    assert "another update" in update(world, far, "three", version=0).message
    last = say(world, "a", "hi")
    assert last.answer == b"two hi"
    assert request(world, "a", CallService("x", "stop")).status.is_stopped
    world.run_for(11 * SECOND)
    assert not downloads(world)
    logs = request(world, far, CallService("x", "logs")).logs
    assert {(each.is_trial, each.stderr) for each in logs} == {
        (False, "no funds"),
        (True, "no funds"),
    }
    saved = request(world, far, CallService("x", "state"))
    assert saved.state == last.state and "is 11 s old" in saved.warnings[0]
    assert "no request ids" in start(world, far, 1, ["one"], state=saved.state).warnings[0]


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_delayed_update_does_not_undo_a_later_one(world, echo, guardians):
    start(world, "a", guardians, ["one"])
    group = update(world, "a", "two").status.group
    call = ServiceCall(1, "update", group, "late", spec=program(world, "a", "old"), every_ns=MINUTE)
    (sent,) = effects_at_a(world, call)
    assert "another update" in SERVICE_CALLS.decode(sent.payload).message


def test_a_home_confirms_an_update_to_another_node_only_after_a_write(world, echo):
    start(world, "a", 1, ["one"])
    call = ServiceCall(1, "update", update(world, "a", "two").status.group, "two")
    assert list(map(type, effects_at_a(world, call))) == [Persist, PayloadOffered]


@pytest.mark.extended
@pytest.mark.parametrize("is_proposed", [False, True])
def test_an_update_takes_effect_once_if_its_leader_is_lost(world, echo, is_proposed):
    started = start(world, "a", 3, ["one"])
    far = far_node(world, started)
    led = world.node("a").guarded.led(started.status.group)
    answers = begin_request(
        world, far, CallService("x", "update", "u", spec=program(world, far, "two"))
    )
    world.run_while(
        lambda: not (led.row.version if is_proposed else led.update), world.now + MINUTE
    )
    world.destroy("a")
    world.run_while(lambda: not answers, world.now + MINUTE)
    assert answers[0].status.version == 1 and say(world, far, "hi").answer == b"two hi"
    assert update(world, far, "three").status.version == 2


def test_a_caller_gets_the_whole_state_or_is_told_that_it_is_gone(world, echo, monkeypatch):
    monkeypatch.setattr(blob_leases, "BLOB_LEASES_MAX", 1)
    started = start(world, "a", 3, ["mute"])
    far = far_node(world, started)
    first = ask(world, far, "1")
    for _ in range(2):
        last = say(world, far, "hi")
        assert last.is_cut and last.state in world.node(far).blobs.pins and not last.warnings
    assert len(downloads(world)) == 2
    with monkeypatch.context() as patch:
        patch.setattr(type(world.host("a").blobs), "read", lambda *_: None)
        again = ask(world, far, "1")
    assert again.is_forgotten and f"was applied in turn {first.turn}" in again.warnings[0]
    assert again.status.ids == 1


def test_a_lone_survivor_gives_its_state_with_its_age(world):
    started = start(world, "a")
    far = far_node(world, started)
    last = ask(world, far, "1")
    for guardian in started.status.guardians[:2]:
        world.destroy(guardian.name)
    saved = request(world, far, CallService("x", "state"))
    assert saved.state == last.state and saved.state in world.node(far).blobs.pins
    assert "may be later ones" in saved.warnings[0] and " s old" in saved.warnings[0]


def test_a_namesake_without_guardians_takes_no_requests_by_name(world):
    started = start(world, "a")
    far = far_node(world, started)
    assert start(world, far, 1).code == "service-exists"
    ask(world, far, "1")
    world.partition([far])
    assert "may run" in start(world, far, 1).warnings[0]
    assert say(world, far, "hi").code == "ambiguous-service"
    world.heal()
    world.run_for(10 * SECOND)
    refused = say(world, far, "hi")
    (own,) = set(re.findall(r"x@\w+", refused.message)) - {started.address}
    assert say(world, far, "hi", own).status.home.name == far
    assert request(world, far, CallService(own, "stop")).status.is_stopped
    assert say(world, far, "hi").address == started.address


def test_other_nodes_name_the_home_of_a_service_without_guardians(world):
    far = far_node(world, start(world, "a", 1))
    assert "without guardians at a" in say(world, far, "hi").message
    assert "already running at a" in start(world, far).message
    assert ask(world, "a", "1").code == "bad-request"
    start(world, far, 1)
    assert say(world, far, "hi").status.home.name == far


@pytest.mark.parametrize("lost", [1, 2])
def test_clients_learn_how_to_resume_the_service_of_a_revoked_node(world, monkeypatch, lost):
    started = start(world, "a")
    far = far_node(world, started)
    origin = world.host("a").id
    for guardian in started.status.guardians[:lost]:
        world.destroy(guardian.name)
    monkeypatch.setattr(Trust, "is_revoked", lambda _, node: node == origin)
    refused = ask(world, far, "1", wait_s=5)
    assert refused.code == "not-running" and "service state x -o FILE" in refused.message
    assert request(world, far, CallService("x", "state")).state


def test_the_longest_log_and_message_fit_into_a_reply():
    log = [LoggedTurn(turn, 0, None, "turn", 0, "", "", "\N{ROCKET}" * 2_048) for turn in range(99)]
    reply = ServiceReply(1, "", replies.abridged("x" * 2_000), logs=replies.reported_log(log, None))
    data = SERVICE_CALLS.encode(reply)
    assert len(data) < PAYLOAD_BYTES_MAX and SERVICE_CALLS.decode(data).logs[-1].turn == 98


def call(world, at, verb, address="x"):
    return request(world, at, CallService(address, verb))


def holders(world, state):
    """Return the running nodes that hold a state."""
    nodes = {name: host.node for name, host in world.hosts.items() if host.node}
    return [name for name, node in nodes.items() if state in node.blobs.holds.owners]


def restart(world, name):
    world.kill(name)
    world.restart(name)
    world.run_for(10 * SECOND)


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_removal_frees_the_state_and_the_name_for_good(world, echo, guardians):
    far = far_node(world, start(world, "a", guardians, ["one"]))
    state = call(world, "a", "stop").state
    assert call(world, far, "show").state == state and holders(world, state)
    assert not call(world, "a", "remove").warnings
    restart(world, "a")
    assert not holders(world, state)
    assert {call(world, name, "show").code for name in NAMES} == {"unknown-service"}
    assert not any(world.node(name).service_calls.next_deadline() for name in NAMES)
    start(world, "a", guardians, ["two"])
    assert say(world, "a", "hi").answer == b"two hi"
    assert all(each.row.runs > each.row.turn for each in world.node("a").services.view())


@pytest.mark.parametrize("missed", ["removal", "stop", "replacement"])
@pytest.mark.parametrize("index", [0, 1], ids=["leader", "follower"])
def test_a_guardian_that_was_away_frees_a_removed_service(world, missed, index):
    started = start(world, "a")
    away = started.status.guardians[index].name
    far = far_node(world, started)
    if missed == "removal":
        call(world, far, "stop")
        world.run_for(SECOND)
    world.partition([away])
    world.run_for(3 * MINUTE if missed == "replacement" else SECOND)
    state = call(world, far, "stop", started.address).state
    warnings = call(world, far, "remove", started.address).warnings
    assert missed == "replacement" or f"no answer from {away}" in warnings[0]
    world.destroy(far)
    for name in sorted(set(NAMES) - {away, far}):
        restart(world, name)
    assert holders(world, state) == [away]
    world.heal()
    world.run_for(2 * MINUTE)
    assert not holders(world, state)
    assert not any(world.node(name).guarded.view() for name in NAMES if name != far)


def test_a_removal_spares_namesakes_and_keeps_few_tombstones(world, monkeypatch):
    monkeypatch.setattr(removals, "REMOVED_SERVICES_MAX", 1)
    old = start(world, "a").address
    call(world, "a", "stop")
    new = start(world, "a").address
    assert old in call(world, "a", "remove").message
    call(world, "a", "stop")
    assert call(world, "a", "remove", new).address == new
    assert call(world, "a", "state", old).state
    assert call(world, "a", "remove").address == old
    assert list(dict(removals.TOMBSTONE_ROW.read(world.host("a").rows.items()))) == [old]


def test_another_users_namesake_does_not_hide_a_last_state(world, monkeypatch):
    def call_as(user):
        user = RequestCaller(user, is_owner=False, sees_all=False)
        monkeypatch.setattr(ClientRequest, "caller", user)

    call_as("alice")
    far_node(world, start(world, "a", 1))
    hers = call(world, "a", "stop").address
    call_as("bob")
    his = start(world, "b").address
    call_as("alice")
    assert {call(world, name, "state").address for name in NAMES} == {hers}
    assert call(world, "a", "remove").address == hers
    assert call(world, "a", "remove", his).code == "capability-refused"


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_log_says_that_a_restart_has_cut_it(world, echo, guardians):
    far = far_node(world, start(world, "a", guardians, ["one"]))
    say(world, "a", "bad")
    whole = call(world, far, "logs")
    assert whole.logs and not whole.warnings
    restart(world, "a")
    assert "a has restarted" in call(world, far, "logs").warnings[0]


def test_a_log_says_that_it_is_full_or_lacks_the_turns_of_a_leader(world):
    group = start(world, "a").status.group
    node = world.node("a")
    node.guarded.led(group).log.extend([LoggedTurn(1, 0, None, "turn", 0, "", "", "x")] * 65)
    assert "only its latest 64" in call(world, "b", "logs").warnings[0]
    node.service_calls.server._logs.clear()
    assert "with 1 of 1 turns, is gone" in call(world, "b", "logs").warnings[0]


def test_a_leader_does_not_search_for_itself(world, monkeypatch):
    start(world, "a")
    called = set()
    on_call = CallServer.on_call
    world.run_for(SECOND)
    monkeypatch.setattr(CallServer, "on_call", lambda *args: called.add(args[0]) or on_call(*args))
    assert ask(world, "a", "1").turn == 2
    assert called == {world.node("a").service_calls.server}


def test_states_that_are_only_in_rows_outlive_the_leader_and_a_crash_of_the_others(world):
    followers = [each.name for each in start(world, "a").status.guardians[1:]]
    answers = {id: ask(world, "a", id) for id in "abcdefghijklm"}
    world.destroy("a")
    for name in followers:
        assert world.host(name).blobs.size(answers["m"].state) is None
        world.kill(name)
        world.restart(name)
    for id in list(answers)[-ANSWERS_KEPT:]:
        assert cid_of(ask(world, followers[0], id).head) == answers[id].state
    assert ask(world, followers[0], "next").turn == answers["m"].turn + 1


def test_a_state_is_rescued_from_the_row_of_a_follower(world, monkeypatch):
    monkeypatch.setattr("meshd.scheduler.services.guarded.state_rows.WRITE_BEHIND_NS", MINUTE)
    started = start(world, "a")
    state = ask(world, "a", "1").state
    for guardian in started.status.guardians[:2]:
        world.destroy(guardian.name)
    rescuer = outsiders(started)[0]
    assert request(world, rescuer, CallService("x", "state")).state == state
    assert world.host(rescuer).blobs.size(state)


@pytest.mark.parametrize("verb", ["ask", "update", "stop", "forced stop"])
def test_a_change_that_is_abandoned_while_it_waits_for_a_leader_is_not_begun(world, verb):
    followers = [each.name for each in start(world, "a").status.guardians[1:]]
    for name in followers:
        world.kill(name)
    world.run_for(10 * SECOND)
    spec = program(world, "a", "new") if verb == "update" else b""
    is_forced = verb == "forced stop"
    change = CallService("x", verb.split()[-1], "1", wait_s=40, spec=spec, force=is_forced)
    world.requests.ask(ClientRequest("a", change, "call"))
    world.run_for(10 * SECOND)
    (number,) = world.node("a").requests.open
    world.inject(world.host("a"), RequestAbandoned(number))
    for name in () if is_forced else followers:
        world.restart(name)
    world.run_for(40 * SECOND)
    (group,) = world.node("a").guarded.view()
    assert (group.committed.turn, group.definition.updates, group.is_stopped) == (1, 0, False)
    assert not holders(world, cid_of(b"model ('new',)"))


@pytest.mark.parametrize("verb", ["show", "ask"])
def test_a_leader_that_was_deposed_in_its_sleep_trusts_no_reply_from_before(world, verb):
    """Its followers' requests for a heartbeat wait in its buffers for as long as it is frozen."""
    follower = start(world, "a").status.guardians[1].name
    world.run_for(40 * SECOND)
    world.injector.table[Pause](Pause(nodes="a"))
    latest = ask(world, follower, "1").turn
    world.partition(["a"])
    world.call_after(SECOND, world.injector.table[Resume], Resume(nodes="a"))
    answer = request(world, "a", CallService("x", verb, "2", wait_s=15))
    if verb == "ask":
        assert answer.code == "no-quorum"
    else:
        assert answer.turn < latest and not answer.status.is_current
