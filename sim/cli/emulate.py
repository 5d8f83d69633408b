"""`meshsim emulate`: builds a scenario with programs from options, and runs it in the emulator."""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.intake.places import parse_point, split_places
from meshd.base.names import fold
from meshd.base.options import Option
from meshd.cli.output import Catalog, Constellation, Json, LinkRules, Stations
from meshd.host.adapters.terminal import print_line, print_status
from meshd.host.adapters.user_files import expand_station_files
from meshd.orbits.contacts import rules_of
from meshd.orbits.sky import format_time, parse_duration, sky_from_preset
from meshd.orbits.sky.cities import CITIES
from protocols.errors import InputError
from sim.cli.options import NoOut
from sim.cli.output import print_warnings
from sim.cli.path import Loss, Queue, Rate, Switch
from sim.cli.run import Out, run_document
from sim.cli.studies import Access, AccessSeed, RainRules, Start
from sim.scenario.files import ScenarioFile, scenario_from_mapping, to_toml
from sim.scenario.schema import Scenario

_LINE_BYTES_MAX = 65_536
"""Length at which output without a line break is shown as a line of its own."""

On = Annotated[
    list[tuple[str, str]] | None,
    Option(
        metavar="SITE COMMAND",
        help="Run a shell command at a city, a satellite or NAME=LAT,LON. Repeatable.",
    ),
]
Shell = Annotated[
    str | None,
    Option(metavar="SITE", help="Open your shell at a site, after any --on programs."),
]
Traces = Annotated[
    list[tuple[str, str]] | None,
    Option(
        "--trace",
        metavar="SITE FILE",
        help="Replay a measured trace of capacity and delay on a site's link. Repeatable.",
    ),
]
Pcap = Annotated[bool, Option("--pcap", help="Capture the packets of each site that has programs.")]
Limit = Annotated[str, Option("--for", help="Time after which all programs are stopped.")]
Interval = Annotated[str, Option(help="Time between samples of throughput, delay and queues.")]

EMULATE_DETAILS = """Each site gets a network namespace with IPv4, IPv6 and a host name, such as
new-york. Programs start in order, each once the one before it has opened a network socket or has
ended. The run ends with the last one. Programs can reach every satellite, the cities that the
commands mention, and --stations. A shell can reach all built-in cities.

Exit status: 0 if the programs succeed; 1 if one fails; 2 if the emulator cannot run or falls
behind; 130 if interrupted.

Example: meshsim emulate --constellation starlink-1 --on Sydney 'iperf3 -s' --on London 'iperf3 -c
sydney -C bbr'

Example: meshsim emulate --constellation spacex-odc --shell London"""
"""The rest of the command's help, which does not fit in its docstring."""


def emulate(
    context: click.Context,
    on: On = None,
    shell: Shell = None,
    duration: Limit = "24h",
    interval: Interval = "100ms",
    rate: Rate = "100Mbps",
    loss: Loss = 0.0,
    switch: Switch = "0ms",
    queue: Queue = 1000,
    access: Access = None,
    seed: AccessSeed = 1,
    rain: RainRules = None,
    traces: Traces = None,
    pcap: Pcap = False,
    at: Start = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Stations = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Run unmodified programs over real IP through a constellation."""
    if not on and not shell:
        raise InputError("usage", "give a program with --on SITE COMMAND, or --shell SITE")
    if shell and json:
        raise InputError("bad-options", "a shell needs standard output: give --shell or --json")
    scenario = scenario_of(context.params)
    print_warnings(_missing_congestion_control(each.run for each in scenario.programs or ()))
    echo = _Echo([each.on for each in scenario.programs or ()], is_muted=bool(shell), json=json)
    if shell:
        print_status(f"meshsim: opening a shell at {shell}; `exit` ends the emulation")
    document = ScenarioFile(Path("scenario.toml"), to_toml(scenario), scenario)
    run_document(document, seed, out, no_out, json, echo.show)


def scenario_of(options: dict[str, Any]) -> Scenario:
    """Return the scenario that the options of `meshsim emulate` describe."""
    from meshd.base.units import parse_rate
    from sim.emulator.measured import read_link_trace
    from sim.research.rain import parse_rain
    from sim.research.study import parse_step

    # These errors would otherwise point into a scenario file that the user has never seen.
    parse_rate(options["rate"])
    parse_rain(options["rain"])
    parse_step(options["interval"])
    parse_duration(options["switch"])
    parse_duration(options["duration"])
    commands = list(options["on"] or ())
    if not all(site.strip() and run.strip() for site, run in commands):
        raise InputError("usage", "--on takes a site and a command, and neither may be empty")
    if options["shell"]:
        commands.append((options["shell"], f"exec {shlex.quote(os.getenv('SHELL') or 'sh')}"))
    traces = options["traces"] or ()
    for _, file in traces:
        read_link_trace(Path(file))
    sky, name_of = _sky_keys(options, [site for site, _ in (*commands, *traces)])
    programs = [{"on": name_of[site], "run": run, "background": True} for site, run in commands]
    programs[-1] |= {"background": False, "interactive": bool(options["shell"])}
    link = rules_of(options["link"] or ())
    if "step_ns" in link:
        link["step"] = f"{link.pop('step_ns')}ns"
    if options["access"]:
        link |= {"access": options["access"], "dishes": [programs[-1]["on"]]}
    rules = {key: options[key] for key in ("rate", "loss", "switch", "queue", "pcap")}
    return scenario_from_mapping(
        {
            "name": "emulate",
            "question": "How do these programs behave over the constellation?",
            "method": "They run unmodified, each in the network namespace of its site.",
            "expectation": "The programs succeed, and the emulator keeps up with real time.",
            "duration": options["duration"],
            "sample_every": options["interval"],
            **sky,
            "link": link,
            "programs": programs,
            "traces": [{"site": name_of[site], "file": file} for site, file in traces],
            "emulator": rules | {"rain": list(options["rain"] or ())},
        }
    )


def _sky_keys(options: dict[str, Any], sites: list[str]) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the scenario's keys for orbits, stations and epoch, and the name of each site."""
    from meshd.host.offline import OfflineSource
    from sim.research.study import open_study

    catalogs = list(options["catalog"] or ())
    if bool(options["constellation"]) + len(catalogs) != 1:
        raise InputError("usage", "give --constellation, or one --catalog (pack several as a zip)")
    places = list(expand_station_files([*sites, *split_places(options["stations"])]))
    if len(list(expand_station_files(sites))) > len(sites):
        raise InputError("usage", "a site is one place: give a file of several with --stations")
    taken = {fold(point.name) for point in map(parse_point, places) if point}
    places += [city for city in _cities(options) if fold(city) not in taken]
    source = OfflineSource(options["constellation"], catalogs or None)
    study = open_study(source, places, options["at"], allow_lattice=True)
    preset = options["constellation"]  # Some presets come with stations of their own.
    first_added = sky_from_preset(preset).n_sites if preset else study.sky.n_satellites
    stations: dict[str, str] = {}
    for place, name in zip(places, study.places, strict=True):
        if study.sky.index_of(name) >= first_added and (name not in stations or parse_point(place)):
            stations[name] = place
    keys = {
        "constellation": options["constellation"] or "",
        "catalog": "".join(catalogs),
        "stations": list(stations.values()),
        "epoch": format_time(study.start),
    }
    return keys, dict(zip(sites, study.places, strict=False))


def _cities(options: dict[str, Any]) -> list[str]:
    """Return the built-in cities that the commands or rain mention, or all of them for a shell."""
    texts = [*(command for _, command in options["on"] or ()), *(options["rain"] or ())]
    words = "-".join(["", *re.findall(r"[a-z0-9]+", fold(" ".join(texts))), ""])
    return [city for city, _, _ in CITIES if options["shell"] or f"-{fold(city)}-" in words]


def _missing_congestion_control(commands: Iterator[str]) -> Iterator[str]:
    """Yield a warning for each algorithm that iperf3 is to use, but the kernel has not loaded.

    The kernel loads no module on behalf of a program in a user namespace.
    """
    wanted = re.findall(r"iperf3 [^;&|]*?(?:-C|--congestion)[ =]*(\w+)", ";".join(commands))
    with suppress(OSError):
        loaded = Path("/proc/sys/net/ipv4/tcp_available_congestion_control").read_text("ascii")
        for name in sorted(set(wanted) - set(loaded.split())):
            yield f"the kernel has not loaded {name}: run `sudo modprobe tcp_{name}`"


class _Echo:
    """Shows the programs' output line by line, each line after the name of its site."""

    def __init__(self, sites: Sequence[str], *, is_muted: bool, json: bool) -> None:
        self._sites = sites
        self._is_muted = is_muted
        self._print = print_status if json else print_line
        self._unfinished = [b""] * len(sites)

    def show(self, program: int, data: bytes) -> None:
        """Show the lines that `data` completes. Empty data means that the output has ended."""
        *lines, rest = (self._unfinished[program] + data).split(b"\n")
        if rest and (not data or len(rest) > _LINE_BYTES_MAX):
            lines.append(rest)
            rest = b""
        self._unfinished[program] = rest
        site = self._sites[program].ljust(max(map(len, self._sites)))
        for line in () if self._is_muted else lines:
            text = line.rstrip(b"\r").rpartition(b"\r")[2].decode(errors="replace")
            self._print(f"{site} | {text.expandtabs()}")
