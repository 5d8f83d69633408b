"""Checks predicted arrival times against an independent computation and against simulation.

The reference calls SGP4 directly on the element sets, positions the stations with formulas written
out here, and lets light travel in straight lines. Transmission time is computed from the frames in
the run's own trace.
"""

import math
from collections import defaultdict
from pathlib import Path

import pytest
from click.testing import CliRunner
from sgp4.api import Satrec, jday

import protocols
from meshd.orbits.sky import find_city
from protocols.forward import Packet
from protocols.frame import LENGTH_BYTES
from protocols.types import MICROSECOND, SECOND, Instant
from sim.cli import app
from sim.outcomes.outcome import Outcome, PacketOutcome
from sim.report import run_report
from sim.report.run_folder import SavedRun, read_run
from sim.report.trace_file import TRACE_FILE, read_trace

pytestmark = pytest.mark.long

HERE = Path(__file__).resolve()
"""The path of this file."""

CATALOG = HERE.parents[3] / "sim/experiments/oneweb-2025-09-23.tle"
"""The OneWeb element sets that the scenario `real-catalog` uses."""

LIGHT_KM_S = 299_792.458
"""Speed of light in vacuum."""

EARTH_KM = 6378.137
"""Equatorial radius of the WGS-84 ellipsoid."""

FLATTENING = 1 / 298.257223563
"""Flattening of the WGS-84 ellipsoid."""

LASER_BPS = 100e9
"""Default data rate of an inter-satellite link."""

GROUND_BPS = 10e9
"""Default data rate of a ground link."""


def run(folder: Path, *arguments: str) -> SavedRun:
    """Run a scenario in the mode `full` and read it back, skipping the slow HTML report."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(run_report, "report_of", lambda saved: "")
        result = CliRunner().invoke(
            app, ["run", *arguments, "--set=mode=full", "--out", str(folder)]
        )
    assert result.exit_code == 0, result.output
    return read_run(folder)


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    """A run that sends 200 packets over 326 satellites in their real orbits."""
    return run(tmp_path_factory.mktemp("real") / "run", "real-catalog")


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    """A run of `shell-1` with all its 1,684 nodes, but fewer packets."""
    arguments = ("--set", "packets.0.count=400", "--set", "expect.packets_sent=400")
    arguments = (*arguments, "--set", "expect.packets_delivered=400", "--set", "duration=10s")
    return run(tmp_path_factory.mktemp("shell") / "run", "shell-1", *arguments)


def teme_of_city(name: str, at: Instant) -> tuple[float, float, float]:
    """Return a city's TEME position in km: WGS-84, rotated by GMST (IAU 1982, Vallado 3-45)."""
    city = find_city(name)
    latitude = math.radians(city.latitude_deg)
    longitude = math.radians(city.longitude_deg)
    e2 = FLATTENING * (2 - FLATTENING)
    n = EARTH_KM / math.sqrt(1 - e2 * math.sin(latitude) ** 2)
    days, rest = divmod(at, 86_400 * SECOND)
    t = (days + 2_440_587.5 + rest / (86_400 * SECOND) - 2_451_545.0) / 36_525
    seconds = 67_310.54841 + (876_600 * 3600 + 8_640_184.812866) * t + 0.093104 * t**2
    turn = longitude + math.radians(seconds / 240 % 360)
    height = n * (1 - e2) * math.sin(latitude)
    return n * math.cos(latitude) * math.cos(turn), n * math.cos(latitude) * math.sin(turn), height


def satellites() -> dict[str, Satrec]:
    lines = CATALOG.read_text().splitlines()
    triples = zip(lines[::3], lines[1::3], lines[2::3], strict=True)
    return {name.strip(): Satrec.twoline2rv(one, two) for name, one, two in triples}


def teme_of_satellite(satellite: Satrec, at: Instant) -> tuple[float, float, float]:
    days, rest = divmod(at, 86_400 * SECOND)
    base, fraction = jday(1970, 1, 1, 0, 0, 0)
    error, position, _ = satellite.sgp4(base + days, fraction + rest / (86_400 * SECOND))
    assert error == 0
    return tuple(position)


@pytest.mark.extended
def test_predictions_are_straight_light_between_sgp4_positions(real: SavedRun):
    flying = satellites()
    checked = 0
    for packet in real.outcome.packets[::7]:
        assert packet.predicted_at is not None
        at = float(packet.sent_at)
        for here, there in zip(packet.predicted_path, packet.predicted_path[1:], strict=False):
            ends = [
                teme_of_satellite(flying[name], round(at))
                if name in flying
                else teme_of_city(name, round(at))
                for name in (here, there)
            ]
            at += math.dist(*ends) / LIGHT_KM_S * SECOND
        assert abs(at - packet.predicted_at) < MICROSECOND, packet
        checked += 1
    assert checked >= 25


def hops_of(saved: SavedRun) -> dict[str, dict[tuple[str, str], int]]:
    """Return, for each packet and hop, the size in bytes of the first frame that carried it."""
    names = saved.outcome.nodes
    sizes: dict[str, dict[str, int]] = defaultdict(dict)
    for entry in read_trace(saved.path / TRACE_FILE):
        if entry.what == ">SendFrame" and b"\xa6packet" in entry.body[:16]:
            message = protocols.LINK.decode(entry.body)
            assert isinstance(message, Packet)
            sizes[message.id].setdefault(names[entry.node], len(entry.body) + LENGTH_BYTES)
    return {
        packet.packet: {
            (here, there): sizes[packet.packet][here]
            for here, there in zip(packet.path, packet.path[1:], strict=False)
        }
        for packet in saved.outcome.packets
    }


def transmission_ns(outcome: Outcome, hops: dict[tuple[str, str], int], grounds: set[str]) -> float:
    return sum(
        size * 8 * SECOND / (GROUND_BPS if grounds & set(hop) else LASER_BPS)
        for hop, size in hops.items()
    )


@pytest.mark.extended
@pytest.mark.parametrize("which", ["real", pytest.param("shell", marks=pytest.mark.extended)])
def test_what_is_beyond_a_prediction_is_told_in_its_parts(
    which: str, request: pytest.FixtureRequest
):
    saved: SavedRun = request.getfixturevalue(which)
    hops = hops_of(saved)
    grounds = set(saved.record.asked.stations)
    for packet in filter(on_an_open_path, saved.outcome.packets):
        assert packet.sending_ns is not None and packet.waited_ns is not None
        sent_ns = transmission_ns(saved.outcome, hops[packet.packet], grounds)
        assert abs(packet.sending_ns - sent_ns) < len(packet.path)  # each hop is rounded
        assert abs(packet.waited_ns) < MICROSECOND, packet


def on_an_open_path(packet: PacketOutcome) -> bool:
    return packet.path == packet.predicted_path and (packet.excess_ns or 0) < 50 * MICROSECOND


@pytest.mark.parametrize("which", ["real", pytest.param("shell", marks=pytest.mark.extended)])
def test_packets_arrive_when_predicted_plus_their_transmission(
    which: str, request: pytest.FixtureRequest
):
    saved: SavedRun = request.getfixturevalue(which)
    hops = hops_of(saved)
    grounds = set(saved.record.asked.stations)
    packets = saved.outcome.packets
    smooth = [packet for packet in packets if on_an_open_path(packet)]
    assert len(smooth) >= 0.9 * len(packets)
    within = 0
    for packet in smooth:
        assert packet.excess_ns is not None
        rest = packet.excess_ns - transmission_ns(saved.outcome, hops[packet.packet], grounds)
        assert rest > -MICROSECOND, packet  # nothing is early
        within += rest < MICROSECOND
    # The remaining packets were queued behind another frame on some link.
    assert within >= 0.95 * len(smooth)
