"""Chooses a job's inputs among the files that match its pattern, and checks that they are whole.

A pattern matches whatever files happen to be listed. Only the listings of the jobs that made them
show whether some are missing, or whether they mix two runs. The check is a pure function, which the
client and the simulator share, and its time is linear in the number of files.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, chain
from typing import NamedTuple

from meshd.base.names import some_names
from meshd.network.files.names import matches
from meshd.network.files.outputs import OutputSet, PublishedOutput, parse_output_name
from protocols.errors import MeshError

NAMED_MAX = 5
"""Maximum number of jobs that get a sentence of one kind each. Any others share one."""

PARTIAL_REMEDY = "--partial (the key `partial`) takes the files that are there"
"""The last remedy that each refusal offers."""

_ABSENCES = {
    "removed": "removed",
    "lost": "lost with a node",
    "unknown": "on a node whose list has not arrived",
}
"""The phrase for each state of an output that is not present."""


class MatchedFile(NamedTuple):
    """A file that matches a pattern, as one node lists it."""

    name: str
    cid: str
    size: int
    node: str
    node_name: str
    copy: int | None = None
    """The number of this copy of a job's output, or None for another file."""
    published_at: str = ""
    """The time of the publication in ISO 8601, which sorts chronologically."""
    is_gone: bool = False
    """Whether the node has been declared dead, has left, or has no valid certificate."""
    source: str = ""
    """The source name of an output, which `check_pattern` fills in if it is known."""
    has_left: bool = False
    """Whether the node counts as gone because it has shut down cleanly or retired."""


def jobs_of(names: Iterable[str]) -> list[str]:
    """Return the identities of the jobs that have published outputs under these names."""
    return sorted({parts.job for parts in map(parse_output_name, names) if parts})


def check_pattern(
    pattern: str,
    listed: Sequence[MatchedFile],
    jobs: Sequence[OutputSet],
    nodes: Collection[str] = (),
    *,
    partial: bool = False,
) -> tuple[list[MatchedFile], list[str]]:
    """Return the files that a job takes, in the order of `listed`, and the warnings about them.

    Args:
        pattern: The job's pattern.
        listed: Every copy of every matching file, including those on nodes that are gone.
        jobs: The outputs of each job that has made some of these files.
        nodes: The ids of the nodes to which the job limits the search, if it does.
        partial: Whether missing or doubled files cause a warning instead of a refusal.

    Raises:
        MeshError: "holder-gone" if a file that the job needs is only on nodes that are gone,
            "outputs-missing" if the pattern matches only a part of a job's outputs, or
            "outputs-mixed" if it matches several runs, or files that their job has not made.
    """
    pattern = pattern.rstrip("/")
    matched = _once_each(listed)
    files = [file for file in matched if not file.is_gone]
    gone = [file for file in matched if file.is_gone]
    taken = {file.name for file in files}
    missing = {job.job: _missing(pattern, job, nodes) for job in jobs}
    remade = _remade(jobs, missing, taken)
    missing = {job: [o for o in lacks if o.name not in remade] for job, lacks in missing.items()}
    needed = [file for file in gone if file.name not in remade]
    jobs = sorted(jobs, key=lambda job: (-job.submitted_at_ns, job.job))
    faults = {
        "holder-gone": [*_gone_holders(pattern, needed)],
        "outputs-missing": [*_incomplete_jobs(pattern, jobs, missing)],
        "outputs-mixed": [
            *_repeated_runs(pattern, jobs, taken),
            *_unlisted_files(pattern, files, jobs),
            *_intruders(pattern, files),
        ],
    }
    if not partial:
        _refuse_lost(needed, missing, jobs)
    if not partial or (needed and not files):
        _refuse_faults(faults, has_files=bool(files))
    warnings = [*chain(*faults.values()), *_unchecked_jobs(pattern, jobs)]
    if remade:
        warnings.append(_describe_remade(remade, gone))
    sources = {output.name: output.source for job in jobs for output in job.outputs}
    return [file._replace(source=sources.get(file.name, "")) for file in files], warnings


def _once_each(listed: Sequence[MatchedFile]) -> list[MatchedFile]:
    """Return files with only one copy of each output of a job: its maker's latest, if possible."""
    # A list that was stored by release 0.4.0 has the first copy of an output without its mark.
    marked = {(file.name, file.cid) for file in listed if file.copy}
    files = [
        file._replace(copy=1) if not file.copy and (file.name, file.cid) in marked else file
        for file in listed
    ]
    outputs = [file for file in files if file.copy]
    outputs.sort(key=lambda file: (not file.is_gone, -(file.copy or 0), file.published_at))
    best = {file.name: file for file in outputs}
    return [file for file in files if not file.copy or best[file.name] is file]


def _missing(pattern: str, job: OutputSet, nodes: Collection[str]) -> list[PublishedOutput]:
    """Return the outputs of a job that the search would have found, if they were present."""
    absent = (output for output in job.outputs if output.state != "present")
    searched = (output for output in absent if not nodes or output.maker in nodes)
    return [output for output in searched if matches(pattern, output.name)]


def _remade(
    jobs: Sequence[OutputSet], missing: dict[str, list[PublishedOutput]], taken: set[str]
) -> dict[str, str]:
    """Return the lost outputs that a later completed job has made again, each with that job."""
    lost = [(job, each) for job in jobs for each in missing[job.job] if each.state == "lost"]
    latest: dict[tuple[str | None, ...], OutputSet] = {}
    for job in sorted(jobs, key=lambda each: each.submitted_at_ns) if lost else ():
        for output in job.outputs if job.status == "completed" else ():
            if output.name in taken:
                latest |= dict.fromkeys(_equivalents(job, output), job)
    return {
        output.name: latest[key].job
        for job, output in lost
        for key in _equivalents(job, output)
        if key in latest and latest[key].submitted_at_ns > job.submitted_at_ns
    }


def _equivalents(job: OutputSet, output: PublishedOutput) -> Iterator[tuple[str | None, ...]]:
    """Yield the keys of which another output needs one, to count as a new version of this one.

    Each node has its own names, so inputs of one name must also share their content or their node.
    """
    if output.role:
        prefix = output.name.partition(f"/{job.job}/shard-")[0]
        yield prefix, output.role, "content", output.input
        yield prefix, output.role, "node", output.input_node


# --- files that are missing or doubled ------------------------------------------------------------


def _refuse_lost(
    gone: list[MatchedFile], missing: dict[str, list[PublishedOutput]], jobs: Sequence[OutputSet]
) -> None:
    unlisted = (each for lacks in missing.values() for each in lacks if each.state == "lost")
    if file := next((file for file in gone if file.copy), None):
        name = file.name
        absence = "has left" if file.has_left else "is gone"
        message = f"the output {name} is only on {file.node_name}, which {absence}"
    elif output := next(unlisted, None):
        name = output.name
        message = f"the output {name} was made on {output.maker}, which is no longer in the mesh"
    else:
        return
    # Without the job's record, no later output can be recognised as a replacement.
    advice = "this node has no record of its job, so start that node or narrow the pattern"
    for identity in jobs_of([name]):
        advice += f", or give up all its outputs with `meshd job rm {identity} --outputs --force`"
    for job in jobs:
        if job.job in jobs_of([name]) and job.submitted_at_ns:
            advice = "start that node, or run the job that made it again, or give up all its "
            advice += f"outputs with `meshd job rm {job.job} --outputs`"
    raise MeshError("holder-gone", f"{message}; {advice}; {PARTIAL_REMEDY}")


def _refuse_faults(faults: dict[str, list[str]], *, has_files: bool) -> None:
    """Raise an error with the first code that has any messages."""
    for code, messages in faults.items():
        if messages:
            raise MeshError(code, "; ".join([*messages, PARTIAL_REMEDY] if has_files else messages))


def _gone_holders(pattern: str, needed: list[MatchedFile]) -> Iterator[str]:
    if needed:
        names = some_names(sorted({file.node_name for file in needed}))
        absences = sorted({"have left" if file.has_left else "are gone" for file in needed})
        yield f"files that match {pattern!r} are on nodes that {' or '.join(absences)}: {names}"


def _incomplete_jobs(
    pattern: str, jobs: Sequence[OutputSet], missing: dict[str, list[PublishedOutput]]
) -> Iterator[str]:
    """Describe the jobs of which the pattern matches only a part, in the order of `jobs`."""
    start = f"{pattern!r} matches outputs of"
    gaps = [(job.job, gap) for job in jobs if (gap := _describe_gap(job, missing[job.job]))]
    for name, gap in gaps[:NAMED_MAX]:
        yield f"{start} {name}, {gap}"
    if others := [name for name, _ in gaps[NAMED_MAX:]]:
        yield f"{start} further jobs that are incomplete: {some_names(others)}"


def _repeated_runs(pattern: str, jobs: Sequence[OutputSet], taken: set[str]) -> Iterator[str]:
    """Describe the jobs that repeat earlier ones. `jobs` is newest first."""
    start = f"{pattern!r} matches outputs of"
    repeats = _repeats(jobs, taken)
    for name, earlier in repeats[:NAMED_MAX]:
        yield (
            f"{start} several runs over inputs with the same names: {name} and, before it, "
            f"{some_names(earlier)}; to take only the latest, use --outputs-of {name}"
        )
    if others := [name for name, _ in repeats[NAMED_MAX:]]:
        yield f"{start} further jobs that repeat earlier ones: {some_names(others)}"


def _unlisted_files(
    pattern: str, files: Sequence[MatchedFile], jobs: Sequence[OutputSet]
) -> Iterator[str]:
    """Describe the files in a job's folder that its listings lack, or have with other content.

    A shard's earlier run leaves such files on a node that has not discarded them, or cannot.
    """
    listed = {(output.name, output.cid) for job in jobs for output in job.outputs}
    # A job with undelivered shards is incomplete anyway, and may be publishing right now.
    whole = {job.job: job for job in jobs if job.shards and not job.undelivered}
    unlisted = []
    for file in files if whole else ():
        parts = None if (file.name, file.cid) in listed else parse_output_name(file.name)
        if parts and parts.job in whole and parts.shard not in whole[parts.job].unread:
            unlisted.append(f"{file.node_name}:{file.name}")
    if unlisted:
        yield (
            f"{pattern!r} matches files that are not in their job's listing, and may come from "
            f"another run of a shard: {some_names(unlisted, 3)}; remove them with `meshd file rm` "
            "on their nodes, or use --outputs-of"
        )


def _intruders(pattern: str, files: Sequence[MatchedFile]) -> Iterator[str]:
    """Describe the files that others have published in the folder of a job's matching outputs.

    A daemon allows that if it has not heard of the job.
    """
    parsed = [(file, parse_output_name(file.name)) for file in files]
    named = [(file, f"{parts.prefix}/{parts.job}" if parts else "") for file, parts in parsed]
    folders = {folder for file, folder in named if file.copy}
    intruders = []
    for file, own in named if folders else ():
        parents = accumulate(file.name.split("/")[:-1], "{}/{}".format)
        if any(parent in folders and parent != own for parent in parents):
            intruders.append(f"{file.node_name}:{file.name}")
    if intruders:
        yield (
            f"{pattern!r} matches files inside the folder of a job that has not made them: "
            f"{some_names(intruders, 3)}; remove them with `meshd file rm` on their nodes, or use "
            "--outputs-of"
        )


def _describe_gap(job: OutputSet, missing: list[PublishedOutput]) -> str:
    """Say what a job lacks, as a clause that follows its id, or return "" if it is whole."""
    parts = []
    if job.undelivered:
        states = {"running": "is running", "failed": "failed", "cancelled": "was cancelled"}
        parts.append(
            f"{states.get(job.status, 'has not completed')}, with {job.undelivered:,} of "
            f"{job.shards:,} shards missing"
        )
    if missing:
        counts = Counter(_ABSENCES[output.state] for output in missing)
        causes = ", ".join(f"{count:,} {cause}" for cause, count in counts.items())
        parts.append(f"lacks {len(missing):,} of its {len(job.outputs):,} files ({causes})")
    if not parts:
        return ""
    is_coming = job.status == "running" or any(each.state == "unknown" for each in missing)
    remedy = "--outputs-of {} waits for" if is_coming else "`meshd job retry {}` makes"
    return f"which {', and '.join(parts)}; {remedy.format(job.job)} the rest"


def _repeats(jobs: Sequence[OutputSet], taken: set[str]) -> list[tuple[str, list[str]]]:
    """Return each job that repeats inputs of earlier ones, with those. `jobs` is newest first."""
    newest: dict[str, str] = {}
    earlier: dict[str, dict[str, None]] = defaultdict(dict)
    for job in jobs:
        for output in job.outputs if job.has_inputs else ():
            if output.name in taken:
                shard_role = output.role.partition("/")[0]
                if (other := newest.setdefault(shard_role, job.job)) != job.job:
                    earlier[other][job.job] = None
    return [(job, list(others)) for job, others in earlier.items()]


# --- warnings -------------------------------------------------------------------------------------


def _unchecked_jobs(pattern: str, jobs: Sequence[OutputSet]) -> Iterator[str]:
    """Warn of the jobs about which this node knows too little to check them."""
    start = f"{pattern!r} matches outputs of"
    if unread := [job.job for job in jobs if job.unread or not job.shards]:
        yield (
            f"{start} jobs whose listings cannot be reached from this node, so some may be missing "
            f"or come from repeated runs: {some_names(unread)}"
        )
    unrecorded = [job.job for job in jobs if job.outputs and not job.outputs[0].role]
    if unrecorded and len(jobs) > 1:
        yield (
            f"{start} jobs whose inputs this node does not know, so some may come from repeated "
            f"runs: {some_names(unrecorded)}"
        )


def _describe_remade(remade: dict[str, str], gone: list[MatchedFile]) -> str:
    names = some_names(sorted({file.node_name for file in gone if file.name in remade}))
    return (
        f"outputs of {some_names(jobs_of(remade))} were lost with {names or 'their node'}; "
        f"the job takes those that {some_names(sorted({*remade.values()}))} made again"
    )
