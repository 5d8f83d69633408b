"""Random slow and unequal links, and flows of packets that offer them several times their rate."""

from collections import Counter
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Action, Disturb
from sim.scenario.schema import ContactWindow, PacketFlow, Scenario

OVERLOAD = "overload"
"""The name under which a flow that exceeds the rate of the links is counted as a fault."""

THIN_LINK = "thin link"
"""The name under which a link of a few kilobits is counted as a fault."""

SLOW_RATES_BPS = (2e6, 4e6)
"""Rates of the links of an overloaded mesh. They are low, so that few packets fill them."""

THIN_RATES_BPS = (4e3, 9.6e3, 32e3, 250e3)
"""Rates of a thin link."""

THIN_SHARE_MIN = 0.5
"""The least fraction of a thin link's rate that a fault leaves.

A frame keeps the rate with which it began, so a drop of seconds could otherwise block the link for
an hour, and nodes close a silent thin link only after minutes.
"""

FLOW_PACKETS_MAX = 150
"""Maximum number of packets in one flow, which keeps a seed cheap."""


def with_overload(
    rng: Random,
    scenario: Scenario,
    names: tuple[str, ...],
    span_s: tuple[int, int],
    faults: Counter[str],
) -> Scenario:
    """Return a scenario with slow links and flows that overload them, counted in `faults`.

    Args:
        names: The nodes that may send and receive.
        span_s: The period of the flows, in seconds after the start.
    """
    rate_bps = rng.choice(SLOW_RATES_BPS)
    faults[OVERLOAD] = rng.randint(2, 4)
    hot_spot = rng.choice(names)
    begin_s = rng.uniform(span_s[0], span_s[1] - 20)
    flows = []
    for _ in range(faults[OVERLOAD]):
        destination = rng.choice((hot_spot, hot_spot, rng.choice(names)))
        source = rng.choice([name for name in names if name != destination])
        size_bytes = rng.choice((8_000, 30_000, 60_000))
        rate_hz = round(rng.choice((1.5, 3, 10)) * rate_bps / (8 * size_bytes), 2)
        flows.append(
            PacketFlow(
                count=min(FLOW_PACKETS_MAX, round(rate_hz * rng.uniform(2, 15))),
                rate_hz=rate_hz,
                pairs=((source, destination),),
                size_bytes=size_bytes,
                at=format_seconds(begin_s + rng.uniform(0, 4)),
                lifetime=f"{rng.choice((1, 5, 60))}s",
                durable=rng.random() < 0.3,
            )
        )
    return replace(_slowed(rng, scenario, rate_bps), packets=(*scenario.packets, *flows))


def with_burst(scenario: Scenario) -> Scenario:
    """Make the last flow a burst that is larger than the send queue of a link."""
    *others, flow = scenario.packets
    burst = replace(flow, count=110, rate_hz=1_000.0, size_bytes=190_000, lifetime="5s")
    return replace(scenario, packets=(*others, burst))


def _slowed(rng: Random, scenario: Scenario, rate_bps: float) -> Scenario:
    """Give every link the rate `rate_bps` in one direction, and often more in the other."""
    if not scenario.members:
        down_bps = rate_bps * rng.choice((1, 4))
        rates = {"uplink_rate_bps": rate_bps, "downlink_rate_bps": down_bps}
        return replace(scenario, link=replace(scenario.link, isl_rate_bps=rate_bps, **rates))
    pairs = [each.between for each in scenario.cables]
    pairs += [each.between for each in scenario.contacts]
    back_bps = {pair: rate_bps * rng.choice((1, 1, 4, 50)) for pair in dict.fromkeys(pairs)}
    return replace(
        scenario,
        cables=tuple(
            replace(each, rate_bps=rate_bps, back_rate_bps=back_bps[each.between])
            for each in scenario.cables
        ),
        contacts=tuple(
            replace(each, rate_bps=rate_bps, back_rate_bps=back_bps[each.between])
            for each in scenario.contacts
        ),
    )


def with_thin_links(
    rng: Random, scenario: Scenario, until_s: int, faults: Counter[str]
) -> Scenario:
    """Return a scenario in which one or two planned links are thin until `until_s`.

    Each is thin in one direction or in both, and is counted in `faults`. Cables are left alone,
    because nodes do not know their rates.
    """
    pairs = list(dict.fromkeys(each.between for each in scenario.contacts))
    contacts = scenario.contacts
    thin_pairs = rng.sample(pairs, min(len(pairs), rng.randint(1, 2)))
    for pair in thin_pairs:
        faults[THIN_LINK] += 1
        thin_bps = rng.choice(THIN_RATES_BPS)
        rates = rng.choice(((thin_bps, 1e6), (1e6, thin_bps), (thin_bps, thin_bps)))
        contacts = tuple(
            part
            for each in contacts
            for part in (_thinned(each, rates, until_s) if each.between == pair else [each])
        )
    ends = {name for pair in thin_pairs for name in pair}
    timeline = tuple(_bearable(action, ends) for action in scenario.timeline)
    return replace(scenario, contacts=contacts, timeline=timeline)


def _bearable(action: Action, thin_ends: set[str]) -> Action:
    """Return an action that leaves a thin link at least `THIN_SHARE_MIN` of its rate."""
    if isinstance(action, Disturb) and not thin_ends.isdisjoint(action.nodes):
        return replace(action, rate=max(action.rate, THIN_SHARE_MIN))
    return action


def _thinned(
    window: ContactWindow, rates: tuple[float, float], until_s: int
) -> list[ContactWindow]:
    """Return the parts of a contact: one with other rates until `until_s`, and the rest."""
    thin = replace(window, rate_bps=rates[0], back_rate_bps=rates[1])
    if parse_duration(window.begin) >= until_s * SECOND:
        return [window]
    if parse_duration(window.finish) <= until_s * SECOND:
        return [thin]
    until = format_seconds(until_s)
    return [replace(thin, finish=until), replace(window, begin=until)]
