"""A routing rule can drop test packets and let them loop, but harms no other packet."""

import pytest

from meshd.network.membership.membership import Membership
from meshd.routing.own_rule import OwnRule
from meshd.routing.rule_packet import is_test_packet, view_of_packet
from protocols.cipher import NONCE_BYTES
from protocols.forward import TAG_BYTES, Hop, Packet
from protocols.priority import Priority
from sim import Simulation


def square(rule: object) -> Simulation:
    contacts = [{"between": list(pair)} for pair in ("ab", "bc", "cd", "da")]
    scenario = {"members": list("abcd"), "contacts": contacts, "duration": "60s"}
    mesh = Simulation(scenario | {"link": {"routing": rule}})
    mesh.run_for(3)
    return mesh


def packet(port: str, payload: bytes = b"x", **fields: object) -> Packet:
    return Packet("p", "a", "b", port, payload, 0, 9, 64, (Hop("a", 0),), **fields)


def test_only_datagrams_and_pings_of_users_are_test_packets() -> None:
    assert all(is_test_packet(packet(port)) for port in ("app", "ping", "pong"))
    lookup = packet("ping", bytes(TAG_BYTES), mac=bytes(NONCE_BYTES))
    others = [packet(port) for port in ("job", "blob", "letter", "report")]
    others += [packet("app", durable=True), packet("app", priority=Priority.CONTROL)]
    assert not any(map(is_test_packet, [*others, packet("ping", b""), lookup]))


def test_the_size_of_an_encrypted_packet_is_that_of_its_plain_text() -> None:
    sealed = packet("app", bytes(100 + TAG_BYTES), mac=bytes(NONCE_BYTES))
    assert view_of_packet(sealed, lambda node: 0, 0).size_bytes == 100


def drop_large(view, here, destination):
    if view.packet.size_bytes > 500 and view.packet.hops:
        return "drop"
    return view.shortest_path(here, destination)[1]


class DropLarge:
    def __call__(self, view, here, destination):
        return drop_large(view, here, destination)


@pytest.mark.parametrize("rule", [drop_large, DropLarge])
def test_a_rule_decides_about_each_packet_of_one_instant(rule: object) -> None:
    with square(rule) as mesh:
        packets = [mesh.send("a", "c", size) for size in (100, 900, 100, 900)]
        mesh.run_for(1)
        assert [mesh.packet(each).lost for each in packets] == ["", "dropped-by-rule"] * 2
        assert mesh.packet(packets[2]).arrived_at
        assert not mesh.warnings


@pytest.mark.long
def test_a_rule_that_drops_everything_loses_only_test_packets() -> None:
    with square(lambda view, here, destination: "drop") as mesh:
        test = mesh.send("a", "c")
        durable = mesh.send("a", "c", durable=True)
        job = mesh.submit("a", "c", shards=4, estimate_s=0.1, output_bytes=100_000)
        mesh.run_for(10)
        assert mesh.packet(test).lost == "dropped-by-rule"
        assert mesh.packet(durable).arrived_at
        assert mesh.job(job).status == "completed"


def bouncing(is_class: bool, loop_rescue: object) -> object:
    """Return a rule that sends packets for c back and forth between a and b, while it can."""

    def rule(view, here, destination):
        if destination == 2 and 1 - here in view.neighbours(here):
            return 1 - here
        return view.shortest_path(here, destination)

    def call(self, view, here, destination):
        return rule(view, here, destination)

    if is_class:
        return type("Rule", (), {"__call__": call, "loop_rescue": loop_rescue})
    rule.loop_rescue = loop_rescue
    return rule


@pytest.mark.parametrize("is_class", [False, True])
@pytest.mark.parametrize(("loop_rescue", "lost"), [(True, ""), (False, "hop-limit")])
def test_without_the_rescue_a_test_packet_circles_until_its_hop_limit(
    is_class: bool, loop_rescue: bool, lost: str
) -> None:
    with square(bouncing(is_class, loop_rescue)) as mesh:
        test = mesh.send("a", "c")
        durable = mesh.send("a", "c", durable=True)
        mesh.run_for(1.5)  # shorter than the pause of a circling packet
        assert mesh.packet(test).lost == lost
        assert bool(mesh.packet(test).arrived_at) == loop_rescue
        assert mesh.packet(durable).arrived_at
        plan = mesh._run.setting.plan
        journey = OwnRule(plan, plan.routing).follow((0, 2), plan.start)
        assert ("after 64 hops" in journey.why) != loop_rescue


def test_a_loop_rescue_that_is_no_boolean_is_refused_before_the_run() -> None:
    with pytest.raises(Exception, match="has loop_rescue = 'no'; expected True or False"):
        square(bouncing(False, "no"))


def test_the_check_shows_a_rule_packets_of_every_kind() -> None:
    seen = set()

    def rule(view, here, destination):
        seen.add((view.packet.priority, view.packet.is_test, view.packet.size_bytes))
        return view.shortest_path(here, destination)

    contacts = [{"between": list(pair)} for pair in ("ab", "bc")]
    scenario = {"members": list("abc"), "contacts": contacts, "duration": "1s"}
    Simulation(scenario | {"link": {"routing": rule}}).close()
    own = {(priority, False, 256) for priority in ("control", "interactive", "bulk")}
    assert seen >= own | {("interactive", True, 256)}


@pytest.mark.long
def test_neither_the_check_nor_the_plain_plan_shows_satellites_outside_the_subset() -> None:
    seen = set()

    def rule(view, here, destination):
        seen.update((here, destination, *view.neighbours(here), *view.planned.neighbours(here)))
        return view.shortest_path(here, destination)

    subset = {"satellites": ["s-1-1", "s-1-2", "s-1-3"]}
    scenario = {"constellation": "D:550:53:12/1/0", "subset": subset, "duration": "10s"}
    with Simulation(scenario | {"link": {"routing": rule}}) as mesh:
        mesh.run_for(3)
        sent = mesh.send("s-1-1", "s-1-3")
        mesh.run_for(1)
        assert mesh.packet(sent).arrived_at
    assert seen == {0, 1, 2}


def find_no_route(view, here, destination):
    return None


def test_a_node_to_which_a_rule_finds_no_route_is_not_declared_dead(monkeypatch) -> None:
    verdicts = []
    decide = Membership._new_verdict

    def recording(self, node, now):
        verdicts.append(decide(self, node, now))
        return verdicts[-1]

    monkeypatch.setattr(Membership, "_new_verdict", recording)
    with square(find_no_route) as mesh:
        mesh.cut("a", "b")
        mesh.run_for(15)
        assert "suspect" in verdicts
        assert "gone" not in verdicts
