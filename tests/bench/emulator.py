"""Measures the emulator with unmodified `ping` and `iperf3`, which needs an idle machine.

The variable MESHD_LINK_TRACE names a measured trace for `--trace`. Without it, one is generated.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from statistics import mean, median
from typing import Any, NamedTuple

import psutil
from rich.console import Console
from rich.table import Table

from meshd.orbits.sky.cities import CITIES
from protocols.types import MILLISECOND, SECOND
from sim.emulator.driver import Emulation, prepare_emulation
from sim.emulator.measured import read_link_trace
from sim.emulator.measurements import LoopTotals
from sim.emulator.session import SessionResult, run_session
from sim.scenario.files import ScenarioFile, scenario_from_mapping, to_toml

MESHSIM = str(Path(sys.executable).with_name("meshsim"))
"""The command that users run."""

PING_INTERVAL_NS = 50 * MILLISECOND
"""Time between the pings that are compared with the prediction."""

TRACE_S = 15
"""Length of the flow over the measured trace, and of the generated trace."""


class Finding(NamedTuple):
    """One row of the table."""

    measurement: str
    result: str
    lateness: str = ""


def _prepare(programs: list[tuple[str, str]], **keys: Any) -> Emulation:
    """Return an emulation on Starlink's first shell, in which `iperf3 -s` is a server."""
    mapping = {
        **dict.fromkeys(("name", "question", "method", "expectation"), "bench"),
        "constellation": "starlink-1",
        "stations": ["London", "Paris", "Sydney"],
        "duration": "60s",
        "programs": [{"on": on, "run": run, "background": " -s" in run} for on, run in programs],
    }
    scenario = scenario_from_mapping(mapping | keys)
    return prepare_emulation(ScenarioFile(Path("bench.toml"), to_toml(scenario), scenario), 1)


def _run(programs: list[tuple[str, str]], **keys: Any) -> tuple[list[str], SessionResult]:
    """Run programs, and return the output of each and the measurements."""
    emulation = _prepare(programs, **keys)
    outputs = [bytearray() for _ in programs]
    result = run_session(
        emulation.programs,
        emulation.planner,
        duration_ns=emulation.scenario.duration_ns,
        queue_packets=emulation.scenario.emulator_rules.queue,
        on_output=lambda index, data: outputs[index].extend(data),
    )
    return [output.decode() for output in outputs], result


def _lateness(totals: LoopTotals) -> str:
    late = totals.written_late
    verdict = "kept up" if totals.kept_up else totals.problems()[0]
    return f"{late.median_ns / MILLISECOND:.2f}, {late.p99_ns / MILLISECOND:.2f}; {verdict}"


def first_reply(constellation: str) -> Finding:
    """Time `meshsim emulate` from its start until it prints the reply to a ping."""
    command = [MESHSIM, "emulate", "--constellation", constellation, "--no-out"]
    began = time.monotonic()
    with subprocess.Popen(
        [*command, "--on", "London", "ping -c 1 sydney"],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    ) as process:
        assert process.stdout is not None
        replies = [time.monotonic() - began for line in process.stdout if "bytes from" in line]
    result = f"{replies[0]:.1f} s" if replies else "no reply"
    return Finding(f"first reply after the command, {constellation}", result)


def ping_error() -> Finding:
    """Compare each ping with the propagation delay of the routes at the time that it was sent."""
    programs = [("London", f"ping -n -D -c 100 -i {PING_INTERVAL_NS / SECOND} sydney")]
    [output], result = _run(programs)
    planner = _prepare(programs).planner
    ends = planner.index_of("London"), planner.index_of("Sydney")
    routes = planner.routes([ends, ends[::-1]], 0, result.duration_ns + SECOND)
    replies = re.findall(r"\[([\d.]+)\].* time=([\d.]+) ms", output)
    sent_s = [float(stamp) - float(rtt_ms) / 1e3 for stamp, rtt_ms in replies]
    errors_ms = []
    for at_s, (_, rtt_ms) in zip(sent_s, replies, strict=True):
        at_ns = (result.exits[0].started_ns or 0) + (at_s - sent_s[0]) * SECOND
        predicted_ns = sum(each.delay_ns for each in routes if each.begin <= at_ns < each.finish)
        errors_ms.append(abs(float(rtt_ms) - predicted_ns / MILLISECOND))
    found = f"{median(errors_ms):.2f} ms"
    what = "ping against the prediction, median, London to Sydney"
    return Finding(what, found, _lateness(result.totals))


def tcp_flow(target: str, rate_mbps: int) -> Finding:
    """Measure the goodput of one Cubic flow after 3 s of slow start."""
    client = f"iperf3 -c {target.lower()} -C cubic -O 3 -t 6 -J"
    emulator = {"rate": f"{rate_mbps}Mbps", "queue": 10 * rate_mbps}
    outputs, result = _run([(target, "iperf3 -s"), ("London", client)], emulator=emulator)
    mbps = json.loads(outputs[1])["end"]["sum_received"]["bits_per_second"] / 1e6
    cpu_us = result.totals.cpu_ns / result.totals.packets / 1e3
    what = f"one TCP flow over {rate_mbps:,} Mb/s, London to {target}"
    found = f"{mbps:.0f} Mb/s, {cpu_us:.0f} µs of CPU a packet"
    return Finding(what, found, _lateness(result.totals))


def shared_link() -> Finding:
    """Offer 2 x 40 Mb/s to a downlink of 50 Mb/s, and add up what the two servers receive."""
    client = "iperf3 -c sydney -u -b 40M -l 1472 -t 7 -p"
    programs = [("Sydney", f"iperf3 -s -1 -J -p {port}") for port in (5201, 5202)]
    programs += [("London", f"{client} 5201; sleep 1"), ("Paris", f"{client} 5202; sleep 1")]
    outputs, result = _run(programs, emulator={"rate": "50Mbps", "queue": 100})
    seconds = [json.loads(output)["intervals"][1:6] for output in outputs[:2]]
    payload_bps = [mean(each["sum"]["bits_per_second"] for each in flow) for flow in seconds]
    mbps = [each * 1500 / 1472 / 1e6 for each in payload_bps]
    found = f"{mbps[0]:.1f} + {mbps[1]:.1f} Mb/s, {abs(sum(mbps) / 50 - 1):.1%} off"
    what = "two UDP flows that share a link of 50 Mb/s"
    return Finding(what, found, _lateness(result.totals))


def _generate_trace(path: Path) -> Path:
    """Write a Mahimahi trace whose capacity changes every 500 ms, between 24 and 144 Mb/s."""
    rng = Random(1)
    packets = [rng.randint(2, 12) for _ in range(2 * TRACE_S)]
    path.write_text("".join(f"{ms + 1}\n" * packets[ms // 500] for ms in range(TRACE_S * 1000)))
    return path


def measured_trace(folder: Path) -> Finding:
    """Saturate a downlink that replays a trace, and compare each second with its capacity."""
    named = os.environ.get("MESHD_LINK_TRACE")
    path = Path(named).resolve() if named else _generate_trace(folder / "capacity.txt")
    trace = read_link_trace(path)

    def capacity_bps(begin_ns: int, finish_ns: int) -> float:
        steps = (at // trace.rate_step_ns for at in range(begin_ns, finish_ns, MILLISECOND))
        return mean(trace.rates_bps[step % len(trace.rates_bps)] for step in steps)

    peak_bps = max(capacity_bps(s * SECOND, (s + 1) * SECOND) for s in range(TRACE_S))
    client = f"iperf3 -c paris -u -b {1.2 * peak_bps:.0f} -l 1472 -t {TRACE_S}"
    _, result = _run(
        [("Paris", "iperf3 -s"), ("London", client)],
        emulator={"rate": "1Gbps"},
        traces=[{"site": "Paris", "file": str(path), "direction": "down"}],
    )
    delay_ns = int(median(trace.delays_ns))
    errors = []
    for first in range(20, 10 * TRACE_S, 10):
        before, *second = result.samples[first - 1 : first + 10]
        size = sum(max((f.size_bytes for f in each.flows), default=0) for each in second)
        begin_ns, finish_ns = (each.at_ns - delay_ns for each in (before, second[-1]))
        recorded = capacity_bps(begin_ns, finish_ns) * (finish_ns - begin_ns) / SECOND / 8
        errors.append(abs(size - recorded) / max(recorded, 1))
    what = f"a saturating flow on {'the measured' if named else 'a generated'} trace, each second"
    found = f"{median(errors):.1%} at the median, {max(errors):.1%} at most"
    return Finding(what, found, _lateness(result.totals))


def many_sites() -> Finding:
    """Let each of 50 cities ping the next, and follow the memory of all processes together."""
    cities = [name for name, latitude, _ in CITIES if abs(latitude) < 53 and name.isalpha()][:50]
    command = [MESHSIM, "emulate", "--constellation", "starlink-1", "--no-out", "--json"]
    for city, target in zip(cities, [*cities[1:], cities[0]], strict=True):
        command += ["--on", city, f"ping -q -c 40 -i 0.2 {target.lower()}"]
    peak_bytes = 0
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        with psutil.Popen(command, stdout=output, stderr=errors) as process:
            while process.poll() is None:
                with suppress(psutil.Error):
                    family = [process, *process.children(recursive=True)]
                    peak_bytes = max(peak_bytes, sum(p.memory_full_info().pss for p in family))
                time.sleep(1)
        errors.seek(0)
        assert os.fstat(output.fileno()).st_size, errors.read()[-2000:].decode()
        output.seek(0)
        metrics = json.load(output)["metrics"]
    verdict = "fell behind" if metrics["fell_behind"] else "kept up"
    lateness = f"{metrics['late_ms_p50']:.2f}, {metrics['late_ms_p99']:.2f}; {verdict}"
    what = f"{len(cities)} sites, each of which pings the next"
    return Finding(what, f"{peak_bytes / 1e6:.0f} MB", lateness)


def findings() -> Iterator[Finding]:
    """Yield the rows. The ping comes first, so kernels are compiled before starts are timed."""
    yield ping_error()
    yield first_reply("starlink-1")
    yield first_reply("spacex-odc")
    yield tcp_flow("Paris", 100)
    yield tcp_flow("Paris", 550)
    yield shared_link()
    with tempfile.TemporaryDirectory() as folder:
        yield measured_trace(Path(folder))
    yield many_sites()


def show(console: Console) -> None:
    """Print each measurement, and how late the packets left."""
    table = Table("measurement", "result", "late (ms): median, p99")
    for finding in findings():
        table.add_row(*finding)
    console.print(table)
