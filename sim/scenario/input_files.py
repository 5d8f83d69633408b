"""Files of orbits, bookings, workflows and jobs that a scenario names, on disk or inline."""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from msgspec.structs import replace

from meshd.base.intake.text import Document, decode
from meshd.host.adapters.sky_files import hypatia_files, read_sky_documents
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.contacts.booking_check import BookingList
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.formats.hypatia import FILES
from meshd.queries.interchange.bookings import read_bookings
from protocols.errors import InputError
from sim.scenario.actions import Action, Infer, NodeSelector, PublishSky, Submit, TableAction
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario

FILE_FIELDS = ("files", "bookings", "cancel_bookings")
"""The fields of `PublishSky` that name files."""


def read_documents(
    scenario: Scenario, folder: Path, names: Iterable[str]
) -> Iterator[Document | RejectedEntry]:
    """Yield the text of each named file, or the reason why it cannot be read.

    Raises:
        InputError: "unreadable-file" for a folder, of which a run could keep no copy.
    """
    inline = dict(scenario.inline_files or ())
    for name in names:
        if name in inline:
            yield decode(inline[name].encode(), name)
        elif (path := folder / name).is_dir():
            raise InputError("unreadable-file", f"{path} is a folder: pack it as one zip file")
        else:
            yield from read_sky_documents([path])


def table_text(scenario: Scenario, folder: Path, name: str) -> str:
    """Return the text of a table of jobs, or raise `InputError` if it cannot be read."""
    inline = dict(scenario.inline_files or ())
    return inline[name] if name in inline else read_user_text(folder / Path(name).expanduser())


def catalog_contents(scenario: Scenario, path: Path) -> dict[str, bytes]:
    """Read a scenario's catalogue at `path`, keyed by its name or by its `hypatia_names`."""
    if path.is_file():
        return {scenario.catalog: path.read_bytes()}
    return {f"{scenario.catalog}/{each.name}": each.read_bytes() for each in hypatia_files(path)}


def hypatia_names(scenario: Scenario) -> set[str]:
    """Return the paths that the files of a scenario's catalogue have if it is a Hypatia folder."""
    return {f"{scenario.catalog}/{name}" for name in FILES}


def read_booking_files(scenario: Scenario, folder: Path, names: NodeSelector) -> BookingList:
    """Read files of bookings, in which relative times count from the start of the scenario.

    Raises:
        InputError: If a file cannot be read, or lists no booking.
    """
    documents = []
    for each in read_documents(scenario, folder, listed(names)):
        if isinstance(each, RejectedEntry):
            raise InputError(each.code, each.reason)
        documents.append(each)
    return read_bookings(documents, scenario.start)


def listed(value: NodeSelector) -> tuple[str, ...]:
    """Return the value of a key that takes one name or a list of them, without an empty name."""
    return tuple(filter(None, as_names(value)))


def named_files(scenario: Scenario) -> tuple[str, ...]:
    """Return the names of the files in `bookings`, `publish-sky` actions and tables of jobs."""
    actions = (each for each in scenario.timeline if isinstance(each, PublishSky))
    values = (getattr(action, field) for action in actions for field in FILE_FIELDS)
    names = (name for value in (scenario.bookings or (), *values) for name in listed(value))
    jobs = (each for each in (*scenario.jobs, *scenario.timeline) if isinstance(each, TableAction))
    return tuple(dict.fromkeys((*names, *(job.table for job in jobs if job.table))))


def unused_inline_files(scenario: Scenario) -> list[str]:
    """Return the names of the inline files that neither a key nor the timeline names."""
    used = {scenario.catalog, *named_files(scenario)}
    return [name for name, _ in scenario.inline_files or () if name not in used]


def version_files(scenario: Scenario) -> tuple[str, ...]:
    """Return the paths of the `named_files` that are not inline, and those of the workflows.

    A run keeps copies of these files.
    """
    inline = dict(scenario.inline_files or ())
    actions = (*scenario.jobs, *scenario.timeline)
    workflows = (each.workflow for each in actions if isinstance(each, Submit) and each.workflow)
    names = (name for name in named_files(scenario) if name not in inline)
    return tuple(dict.fromkeys((*names, *workflows)))


def with_version_files(scenario: Scenario, path_of: Callable[[str], str]) -> Scenario:
    """Return the scenario with another path for each of its `version_files`."""
    paths = {name: path_of(name) for name in version_files(scenario)}
    if not paths:
        return scenario

    def moved(value: NodeSelector) -> tuple[str, ...]:
        return tuple(paths.get(name, name) for name in listed(value))

    def moved_job(job: Submit) -> Submit:
        if job.table:
            return replace(job, table=paths.get(job.table, job.table))
        return replace(job, workflow=paths[job.workflow]) if job.workflow else job

    def moved_action(action: Action) -> Action:
        if isinstance(action, PublishSky):
            return replace(action, **{key: moved(getattr(action, key)) for key in FILE_FIELDS})
        if isinstance(action, Infer) and action.table:
            return replace(action, table=paths.get(action.table, action.table))
        return moved_job(action) if isinstance(action, Submit) else action

    timeline = tuple(map(moved_action, scenario.timeline))
    jobs = tuple(map(moved_job, scenario.jobs))
    bookings = scenario.bookings and moved(scenario.bookings)
    return replace(scenario, timeline=timeline, jobs=jobs, bookings=bookings)
