"""Explanations of the error codes of recordings, the simulator and the demonstrations."""

SIMULATION_CODES: dict[str, dict[str, tuple[str, str]]] = {
    "Recordings": {
        "not-a-recording": (
            "The file was not written by `meshd up --record`.",
            "Name another file.",
        ),
        "recording-version": (
            "The recording was made by another version of meshd.",
            "Replay it with that version.",
        ),
        "recording-empty": (
            "The recording ends before its first event.",
            "There is nothing to replay.",
        ),
        "recording-damaged": (
            "The recording is corrupt, and is replayed only up to the damage.",
            "No action is needed.",
        ),
    },
    "Experiments (meshsim)": {
        "worker-died": (
            "The process of a run died. A sweep tries such a run twice.",
            "Give it more memory, or reduce `--processes`.",
        ),
        "bad-scenario": (
            "The scenario is invalid.",
            "Fix the line that the message names; see [Scenarios](../simulation/scenarios.md).",
        ),
        "unsupported-action": (
            "This driver does not support an action, a call or an argument.",
            "See [Drivers](../simulation/drivers.md).",
        ),
        "fell-behind": (
            "The computer could not keep up with a real-time run.",
            "Close other programs, use fewer nodes, or choose another driver.",
        ),
        "bad-options": (
            "Two options cannot be combined.",
            "Remove one of the options that the message names.",
        ),
        "bad-processes": (
            "The number of processes is out of range.",
            "See the range in the message.",
        ),
        "bad-seeds": (
            "The list of seeds is malformed or too long.",
            "Write it as `0..31` or `1,2,5`, with at most 100,000 seeds.",
        ),
        "bad-suffix": ("The figure format is not supported.", "Choose one that the message lists."),
        "folder-in-use": (
            "The folder already contains another run, or other files.",
            "Choose another folder with `--out`.",
        ),
        "folder-unwritable": ("The folder is not writable.", "Choose another folder with `--out`."),
        "no-run": ("The folder does not contain a run.", "Create one with `meshsim run`."),
        "no-emulation": (
            "This computer or user cannot create the emulator's namespaces and TUN devices, or a "
            "process of the emulator was killed.",
            "Do what the message says. On macOS, use a Linux virtual machine.",
        ),
        "no-sweep": ("The folder does not contain a sweep.", "Create one with `meshsim sweep`."),
        "no-trace": (
            "The run has no trace.",
            "Follow the message. The `real` driver writes no traces, and a folder cannot repeat a "
            "run that used `client` or `spawn`.",
        ),
        "no-figure": ("The run has no figure of this name.", "Choose one that the message lists."),
        "bad-history": (
            "The run has no history of its clients, or a line of the file is not an entry.",
            "Run a scenario with `[liveness]` under the heap driver, or correct the line.",
        ),
        "bad-run": ("The run's folder is corrupt.", "Repeat the run."),
        "bad-trace": ("The trace is corrupt.", "Repeat the run."),
        "mixed-runs": (
            "The folder has several runs with the same seed and settings.",
            "Name each run's folder separately.",
        ),
        "nothing-to-compare": (
            "There is only one group of runs.",
            "Name two folders, or a sweep over several settings.",
        ),
        "simulated-time-over": (
            "The run is longer than the simulated clock can represent.",
            "Shorten the run.",
        ),
        "dask-missing": ("Dask is not installed.", "Run the install command in the message."),
        "dask-unreachable": ("No Dask scheduler responds at the address.", "Check the address."),
        "dask-no-workers": ("The Dask scheduler has no workers.", "Start some workers."),
        "dask-version": (
            "The Dask workers have a different version of meshd.",
            "Install the same version everywhere.",
        ),
        "message-too-long": (
            "A message between the processes of a run exceeds the size limit.",
            "Use more processes or fewer nodes.",
        ),
        "yard-died": (
            "A process that hosts daemons of the run has exited.",
            "See its last output in the message.",
        ),
        "yard-unheard": (
            "The run's controlling process is not reading its messages fast enough.",
            "The computer is overloaded: use fewer nodes.",
        ),
    },
    "Studies (meshsim)": {
        "bad-assumptions": (
            "The assumptions of `meshsim fleet` have an unknown key or an invalid value.",
            "Fix the line that the message names. `--show-assumptions` lists all keys.",
        ),
        "bad-demand": (
            "The traffic demand cannot be parsed.",
            "Fix the line or row that the message names.",
        ),
        "bad-rate": (
            "The data rate is malformed.",
            "Write it as `500kbps`, `100Mbps` or `2.5Gbps`.",
        ),
        "bad-rain": (
            "The rain rate or rain setting is missing or invalid.",
            "See [Rain](../research/terminals.md#rain).",
        ),
        "bad-track": (
            "A terminal's track cannot be parsed.",
            "Fix the point or line that the message names.",
        ),
        "bad-path-trace": (
            "A `trace.csv`, or a measured trace for the emulator, cannot be parsed.",
            "Correct the line that is named, or regenerate the trace with `meshsim path`.",
        ),
        "bad-access": (
            "An access profile is missing or invalid, or there are too few probes to fit one.",
            "See [the access model](../research/access.md).",
        ),
        "bad-telemetry": (
            "A table of time, load and temperature is invalid, or no spacecraft fits it.",
            "See [the tables](../research/spacecraft.md#tables-of-telemetry).",
        ),
        "bad-measurements": (
            "A file of round-trip times cannot be parsed, or contains several series.",
            "See [the formats](../research/validation.md#formats).",
        ),
        "no-table": (
            "The results have no table of this name.",
            "Choose one that the message lists.",
        ),
        "study-too-large": (
            "The study would have too many rows or variables.",
            "Reduce it as the message suggests.",
        ),
        "pandas-missing": ("pandas is not installed.", "Run the install command in the message."),
    },
    "Examples and demonstrations": {
        "magika-missing": (
            "The example needs the magika package.",
            "Run the install command in the message.",
        ),
        "links-missing": (
            "The demo's planned links did not come up in time.",
            "The computer is overloaded: try again.",
        ),
        "too-few-hand-overs": (
            "The demo saw too few handovers before its timeout.",
            "The computer is overloaded: try again.",
        ),
    },
}
"""The meaning and the remedy of each code, grouped by section of the errors page."""
