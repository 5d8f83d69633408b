"""Lists the limits of constellations, routes and studies."""

from __future__ import annotations

from tests.docs.limit_row import Limit

CONSTELLATIONS = (
    Limit("satellites in a constellation", "meshd.orbits.sky:SATELLITES_MAX", "", "bad-shell"),
    Limit("distance of a screening", "meshd.queries.conjunctions:DISTANCE_KM_MAX", "km", "usage"),
    Limit("planned outages of one node", "protocols:OUTAGES_MAX", "", "outages-full"),
    Limit("reason for an outage", "protocols:REASON_BYTES_MAX", "bytes", "bad-outage"),
    Limit("nodes with planned outages", "meshd.cluster:SCHEDULES_MAX", ""),
    Limit(
        "closed thin links whose rates are remembered",
        "meshd.network:THIN_RATES_MAX",
    ),
    Limit("nodes whose clock offsets are remembered", "meshd.cluster:OFFSETS_MAX", ""),
    Limit("neighbours whose wrong clocks are remembered", "meshd.cluster:ERRORS_MAX", ""),
    Limit("dates for which a neighbour's agreement is kept", "meshd.cluster:WITNESSED_MAX", ""),
    Limit("gap over a restart that counts as downtime", "meshd.cluster:DOWNTIME_MAX_NS", "ns"),
    Limit("jump of the clock that may have been downtime", "meshd.cluster:ABSENCE_MAX_NS", "ns"),
    Limit(
        "period of a screening",
        "meshd.queries.conjunctions:SCREENING_DAYS_MAX",
        "days",
        "usage",
    ),
    Limit(
        "versions of the sky in one author's manifest", "protocols:VERSIONS_MAX", "", "updates-full"
    ),
    Limit(
        "size of one version of the sky",
        "protocols:VERSION_BYTES_MAX",
        "bytes",
        "version-too-large",
    ),
    Limit(
        "the same before compression",
        "meshd.orbits.sky:DECODED_BYTES_MAX",
        "bytes",
        "version-too-large",
    ),
    Limit(
        "authors of versions of the sky, for each operator",
        "meshd.network.sky:AUTHORS_MAX",
        "",
        "sky-versions-full",
    ),
    Limit(
        "total size of the versions of the sky, for each operator",
        "meshd.network.sky:SKY_BYTES_MAX",
        "bytes",
        "sky-versions-full",
    ),
    Limit(
        "passes that are booked or cancelled at once",
        "meshd.orbits.contacts:BOOKINGS_MAX",
        "",
        "too-many-bookings",
    ),
    Limit(
        "satellites with a series in `meshd_orbit_expiry_seconds`",
        "meshd.daemon.handlers:SATELLITES_NAMED_MAX",
    ),
    Limit(
        "sites with lasers among which offline `meshd links` looks for starving satellites",
        "meshd.host:STARVATION_SITES_MAX",
    ),
    Limit(
        "element sets in one file",
        "meshd.orbits.sky:CATALOG_ELEMENTS_MAX",
        "",
        "catalog-too-large",
    ),
    Limit(
        "state vectors in all ephemerides together",
        "meshd.orbits.sky:STATES_MAX",
        "",
        "ephemeris-too-large",
    ),
    Limit(
        "satellites up to which a constellation of several shells uses the `fitted` policy by "
        "default",
        "meshd.orbits.contacts:FITTED_MAX",
    ),
    Limit(
        "time between two calls of a link function, `step`",
        "meshd.orbits.contacts:STEP_MAX_NS",
        "ns",
        "bad-policy",
    ),
    Limit(
        "time between two selections of laser pairs, `tick`",
        "meshd.orbits.contacts:TICK_MAX_NS",
        "ns",
        "bad-policy",
    ),
    Limit(
        "acquisition time under the `lattice` policy",
        "meshd.orbits.contacts:LATTICE_ACQUISITION_MAX_NS",
        "ns",
        "bad-policy",
    ),
    Limit(
        "searches for one timeline on a lattice, one for each second or step",
        "meshd.queries:TIMELINE_SEARCHES_MAX",
        "",
        "bad-step",
    ),
    Limit(
        "contacts of a station that `meshd links` lists on a lattice, by an estimate",
        "meshd.queries:LATTICE_CONTACTS_MAX",
        "",
        "bad-duration",
    ),
    Limit(
        "period of `meshd topology` on a lattice",
        "meshd.orbits.lattice:TOPOLOGY_SPAN_MAX_NS",
        "ns",
        "bad-duration",
    ),
    Limit(
        "GeoJSON file of a region",
        "meshd.host.adapters:GEOJSON_BYTES_MAX",
        "bytes",
        "unreadable-file",
    ),
    Limit(
        "characters of a region's encoded outline, after it has been simplified",
        "protocols:OUTLINE_CHARS_MAX",
        "",
        "bad-region",
    ),
    Limit("degrees of a region's border", "meshd.orbits.sky:BORDER_DEG_MAX", "", "bad-region"),
    Limit(
        "period of `meshd region show` on a lattice",
        "meshd.orbits.lattice:REGION_SPAN_MAX_NS",
        "ns",
        "bad-duration",
    ),
    Limit(
        "satellites of a lattice over a queried region at once",
        "meshd.orbits.lattice:OVERHEAD_MAX",
        "",
        "bad-region",
    ),
    Limit(
        "passes over a region that are listed on a lattice, by an estimate",
        "meshd.orbits.lattice:PASSES_MAX",
        "",
        "bad-duration",
    ),
    Limit(
        "contacts in one contact plan",
        "meshd.orbits.contacts:CONTACTS_MAX",
        "",
        "plan-too-large",
    ),
    Limit(
        "stations that terrestrial links join",
        "meshd.orbits.contacts:TERRESTRIAL_STATIONS_MAX",
        "",
        "bad-policy",
    ),
    Limit(
        "contacts in an HDTN contact plan",
        "meshd.queries.interchange:CONTACTS_MAX",
        "",
        "plan-too-large",
    ),
    Limit(
        "lines in an ION contact plan",
        "meshd.queries.interchange:LINES_MAX",
        "",
        "plan-too-large",
    ),
    Limit(
        "node number or time in an exported HDTN plan",
        "meshd.queries.interchange:INTEGER_MAX",
        "",
        "bad-plan",
    ),
    Limit(
        "starts and ends of contacts at which a route on an imported plan is checked",
        "meshd.queries:ROUTE_EDGES_MAX",
    ),
    Limit("time span of one query", "meshd.orbits.contacts:SPAN_MAX_NS", "ns", "bad-duration"),
    Limit(
        "memory budgeted for a contact plan, per site and hour",
        "meshd.host.adapters:SITE_HOUR_BYTES",
        "bytes",
        "plan-too-large",
    ),
    Limit(
        "size of an orbit file after decompression",
        "meshd.host.adapters:FILE_BYTES_MAX",
        "bytes",
        "unreadable-file",
    ),
    Limit("size of a scenario file", "sim.scenario:SCENARIO_BYTES_MAX", "bytes", "bad-scenario"),
    Limit("calls that a saved `Simulation` can repeat", "sim.drivers:CALLS_MAX"),
    Limit("rounds of sampling in one call of `random_faults`", "sim.faults:ROUNDS_MAX"),
    Limit("reruns of a test under `--mesh-shrink`", "sim.pytest_support:RERUNS_MAX"),
    Limit("seeds of `--mesh-seeds`", "sim:SEEDS_MAX"),
    Limit("log records of a run's programs", "sim.outcomes:RECORDS_MAX"),
    Limit("characters of such a record", "sim.outcomes:TEXT_CHARS_MAX"),
    Limit("worker threads of a simulated program (others wait)", "sim.drivers:WORKER_THREADS_MAX"),
    Limit("nodes in one call of `Simulation.spawn`", "sim.drivers:SPAWNED_NODES_MAX"),
    Limit("links in a graph of `PredictedSky`", "sim:GRAPH_LINKS_MAX", "", "graph-too-large"),
    Limit("scenarios whose plans are kept for episodes", "sim:TOPOLOGIES_MAX"),
    Limit(
        "size of a transfer in a script",
        "sim.drivers:TRANSFER_BYTES_MAX",
        "bytes",
        "bad-scenario",
    ),
    Limit("runs in a sweep (settings times seeds)", "sim.sweep:TRIALS_MAX", "", "bad-scenario"),
    Limit(
        "parts in the inputs of a scenario's job", "sim.scenario:JOB_PARTS_MAX", "", "bad-scenario"
    ),
    Limit("laser failures in a run", "sim.scenario:LASER_FAILURES_MAX", "", "bad-scenario"),
    Limit("fixed nodes of a scenario's job", "sim.scenario:FIXED_NODES_MAX", "", "bad-scenario"),
    Limit(
        "size of a script's transfer that moves as letters",
        "meshd.network.letters:LANE_BYTES_MAX",
        "bytes",
        "bad-scenario",
    ),
    Limit("jobs from one table of a scenario", "sim.scenario:TABLE_JOBS_MAX", "", "bad-scenario"),
    Limit("members of a scenario that uses cables", "sim.scenario:CABLED_MAX", "", "bad-scenario"),
    Limit(
        'nodes in a scenario without `roster = "all"`',
        "sim.scenario:GOSSIPING_MAX",
        "",
        "bad-scenario",
    ),
    Limit(
        'sites of a simulated lattice with `whole = "all"`',
        "sim.scenario:WHOLE_LATTICE_MAX",
        "",
        "bad-scenario",
    ),
    Limit("whole nodes at once in a simulated lattice", "sim:WHOLE_NODES_MAX", "", "bad-scenario"),
    Limit("alternative routes (`--paths`)", "meshd.queries:ALTERNATIVES_MAX", "", "bad-count"),
    Limit(
        "how far in the future new orbital elements may take effect",
        "meshd.orbits.sky:AHEAD_MAX_NS",
        "ns",
        "bad-time",
    ),
)
"""The rows of the limits page for constellations and routes."""

STUDIES = (
    Limit("cities", "sim.research:CITIES_MAX", "", "bad-count"),
    Limit(
        "satellites in a fleet report",
        "sim.research:FLEET_SATELLITES_MAX",
        "",
        "study-too-large",
    ),
    Limit(
        "source and destination pairs in a traffic demand",
        "sim.research:PAIRS_MAX",
        "",
        "bad-demand",
    ),
    Limit("rows of `pairs.csv` with the column `path`", "sim.research:PATH_ROWS_MAX", "", ""),
    Limit("positions in a track file", "sim.research:FIXES_MAX", "", "bad-track"),
    Limit("paths for each pair, or for a transfer", "sim.research:PATHS_MAX", "", "bad-count"),
    Limit("time steps in a traffic study", "sim.research:INSTANTS_MAX", "", "bad-step"),
    Limit("pairs multiplied by time steps", "sim.research:PAIR_ROWS_MAX", "", "study-too-large"),
    Limit(
        "sources multiplied by directed links, with `--optimum links`",
        "sim.research:ARC_FLOWS_MAX",
        "",
        "study-too-large",
    ),
    Limit("packets simulated to check a flow result", "sim.research:PACKETS_MAX", "", "bad-count"),
    Limit("user terminals", "sim.research:TERMINALS_MAX", "", "bad-count"),
    Limit("time slots in a study of terminals", "sim.research:SLOTS_MAX", "", "bad-step"),
    Limit(
        "individually followed terminals multiplied by time slots",
        "sim.research:FOLLOWED_ROWS_MAX",
        "",
        "study-too-large",
    ),
    Limit("lost pings in a row in a log", "sim.research:LOST_MAX", "", "bad-measurements"),
    Limit("time steps in a path trace", "sim.research:STEPS_MAX", "", "bad-step"),
    Limit("lines in a Mahimahi trace", "sim.research:OPPORTUNITIES_MAX", "", "study-too-large"),
    Limit(
        "length of a Mahimahi trace that the emulator replays",
        "sim.emulator:TRACE_MS_MAX",
        "ms",
        "bad-path-trace",
    ),
)
"""The rows of the limits page for studies."""
