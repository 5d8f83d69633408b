"""Studies of a constellation: traffic, user terminals, path traces for emulators, and validation.

Most studies compute their results from orbits and the contact plan, without running meshd nodes.
Start with `study.py`, whose `Study` is a constellation over a time span. `traffic.py`,
`terminals.py`, `path_trace.py`, `validation.py`, `hypatia_2020.py` and `field.py` each implement
one meshsim command. They return `Findings` (a summary, tables and figures), which
`sim/report/study_folder.py` writes to disk.
"""
