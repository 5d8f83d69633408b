"""Saves the results of a run as a folder with data files, an HTML report and plots.

`write_run` in `run_folder.py` writes the folder atomically, and `read_run` reads it back. It
contains:

- `result.json`: metrics, expectations, versions, and the scenario as it was run.
- `outcome.msgpack.gz`: the `Outcome`, from which the report and plots are drawn.
- `samples.csv`, `packets.csv`, `jobs.csv`: metrics over time, packets, and job events.
- `letters.csv`, `requests.csv`, `job_times.csv`: one row for each letter, request or job.
- `client_letters.csv`, `client_jobs.csv`: one row for each letter or job of a client.
- `map.json`: node positions and links at the start.
- `trace.gz`: every event and effect (heap and full drivers only).
- `scenario.toml`: the scenario file, with its script next to it if it has one.
- `repeat.toml`: the scenario as it was run, which refers to the copies in the folder.
- `report.html`: the report, built by `run_report.py`.
"""
