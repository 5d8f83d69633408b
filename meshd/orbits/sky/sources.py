"""Loads a constellation from a preset, a constellation code, or files of orbital data.

The result is a `LoadedSky`, which also reports rejected entries and warnings.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from meshd.base.intake.text import Document
from meshd.base.names import fold, site_order
from meshd.orbits.sky import presets
from meshd.orbits.sky.elements import Catalog, Elements, RejectedEntry, make_catalog
from meshd.orbits.sky.ephemeris_identity import Matched, match_ephemerides
from meshd.orbits.sky.formats import hypatia
from meshd.orbits.sky.formats.detect import read_document
from meshd.orbits.sky.formats.hypatia import read_folder
from meshd.orbits.sky.hypatia_presets import HYPATIA_RULES, preset_folder
from meshd.orbits.sky.presets import shells_of
from meshd.orbits.sky.propagate import PropagationFailure, Sgp4
from meshd.orbits.sky.rules import SKY_RULES, UPDATE_RULES_MIN, FiledSet, identify
from meshd.orbits.sky.sky import Sky, sky_from_folder, sky_from_parts, sky_from_shells
from meshd.orbits.sky.staleness import describe_stale_elements
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.tables import Segment, Tables, check_size
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError
from protocols.types import MINUTE, Instant

REFUSED_LISTED = 5
"""Maximum number of rejected entries listed in a warning. `LoadedSky.refused` has them all."""

_DECAY_SAMPLES_MAX = 32
"""Maximum number of instants of a period at which satellites are checked for a position."""


@dataclass(frozen=True, slots=True)
class LoadedSky:
    """A loaded constellation, with the input entries that were rejected and any warnings."""

    sky: Sky
    refused: tuple[RejectedEntry, ...] = ()
    cautions: tuple[str, ...] = ()
    """Warnings about input that was accepted but looks wrong, one line each."""
    filed: tuple[FiledSet, ...] = ()
    """The element sets, with file and line, of the satellites that have more than one."""

    def during(self, start: Instant, end: Instant) -> LoadedSky:
        """Return a copy in which element sets unused during [start, end) count as rejected."""
        if not self.filed:
            return self
        sky = self.sky.during(start, end)
        used = {*sky.elements, *(e for sets in sky.history.values() for e in sets)}
        unused = (
            each.superseded(
                "superseded by a newer element set"
                if each.elements.epoch < start
                else "its epoch is after the requested time"
            )
            for each in self.filed
            if each.elements not in used
        )
        return LoadedSky(sky, (*self.refused, *unused), self.cautions)

    def with_cautions(self, lines: Sequence[str]) -> LoadedSky:
        """Return a copy that also has these warnings."""
        return replace(self, cautions=(*self.cautions, *lines))

    def newest(self) -> LoadedSky:
        """Return a copy that keeps only the newest element set of each satellite."""
        return self.during((1 << 63) - 2, (1 << 63) - 1)

    def warnings(self, at: Instant, until: Instant | None = None) -> list[str]:
        """Return all warnings about using this constellation at `at`, one line each.

        They cover rejected entries, suspicious input, stale elements, elements from the future,
        stacked planes, and satellites without a position. With `until`, they also cover satellites
        that lose their position before then.
        """
        elements = self.sky.during(at, at + 1).elements
        lines = [
            *describe_rejections(self.refused),
            *self.cautions,
            *describe_stale_elements(elements, at),
            *presets.stacking_warnings(self.sky.shells, at),
        ]
        if early := [e for e in elements if e.epoch > at + MINUTE]:
            lines.append(
                f"{len(early)} of {len(elements)} satellites have no elements from before that "
                f"time, so their earliest are used, such as {early[0].name}'s from "
                f"{format_time(early[0].epoch)}"
            )
        lost = self.sky.failures(np.array([at], dtype=np.int64))
        if lost:
            lines.append(
                f"{len(lost)} of {self.sky.n_satellites} satellites have no position then, such as "
                f"{lost[0].name}: {lost[0].reason}"
            )
        if until is not None and until > at:
            lines += self._describe_decays(at, until, {each.site for each in lost})
        return lines

    def _describe_decays(self, begin: Instant, end: Instant, known: set[int]) -> list[str]:
        """Return a warning if satellites other than `known` lose their position in a period."""
        steps = min(_DECAY_SAMPLES_MAX, 1 + (end - begin) // (5 * MINUTE))
        first_seen: dict[int, tuple[Instant, PropagationFailure]] = {}
        for step in range(1, steps + 1):
            at = begin + (end - begin) * step // steps
            for failure in self.sky.failures(np.array([at - 1], dtype=np.int64)):
                if failure.site not in known:
                    first_seen.setdefault(failure.site, (at, failure))
        if not first_seen:
            return []
        at, failure = next(iter(first_seen.values()))
        return [
            f"{len(first_seen)} of {self.sky.n_satellites} satellites lose their position and "
            f"their links during the period, such as {failure.name} by {format_time(at)}: "
            f"{failure.reason}"
        ]


def sky_from_constellation(name_or_code: str, stations: Sequence[GroundStation] = ()) -> LoadedSky:
    """Load a preset or a constellation code, with warnings. Errors are as in `sky_from_preset`."""
    if name_or_code.strip().lower().startswith(HYPATIA_RULES):
        folder = preset_folder(name_or_code.strip().lower())
        return LoadedSky(
            sky_from_folder(folder, stations), cautions=tuple(hypatia.consistency_warnings(folder))
        )
    shells = shells_of(name_or_code)
    return LoadedSky(
        sky_from_shells(shells, stations), cautions=tuple(presets.shell_warnings(shells))
    )


def sky_from_documents(
    documents: Iterable[Document | RejectedEntry],
    stations: Sequence[GroundStation] = (),
    rules: int = SKY_RULES,
    select: Callable[[tuple[str, ...]], Iterable[str]] = lambda names: names,
) -> LoadedSky:
    """Load a constellation from files of orbital elements and ephemeris tables.

    If a satellite has both, its ephemeris is used. Satellites with elements come first in the site
    order. A file that cannot be parsed is rejected as a whole, and the others still load.

    Args:
        documents: The files' texts, or a `RejectedEntry` for each file that could not be read.
        stations: Ground stations to add.
        rules: The version of the rules in `rules.py` for identifying and ordering satellites.
        select: Receives the names of all satellites and returns those to keep.

    Raises:
        InputError: The first file's error, if no file is usable.
    """
    catalogs, segments, refused, warnings = _read_all(documents, rules)
    found = _Satellites([], segments, refused, warnings)
    if rules == 1:
        found.add_newest_elements(catalogs)
    else:
        found.add_element_histories(catalogs)
    aliases = found.prefer_ephemerides(rules)
    found.keep(select)
    histories = [tuple(each.elements for each in own) for own in found.sets]
    sgp4 = Sgp4.of([own[0] for own in histories]) if rules == 1 else Sgp4.of_histories(histories)
    tables = replace(Tables.of(found.segments), aliases=aliases) if found.segments else None
    sky = sky_from_parts(sgp4 if histories else None, tables, stations)
    filed = tuple(each for own in found.sets if len(own) > 1 for each in own)
    return LoadedSky(sky, tuple(found.refused), tuple(found.warnings), filed)


def sky_from_update(texts: Mapping[str, str], rules: int) -> LoadedSky:
    """Load the files of an update, given by name, for a mesh that uses a version of the rules."""
    documents = [Document(name, text) for name, text in texts.items()]
    return sky_from_documents(documents, rules=max(rules, UPDATE_RULES_MIN))


@dataclass(slots=True)
class _Satellites:
    """The satellites of some files, during the steps of `sky_from_documents`."""

    sets: list[list[FiledSet]]
    """The element sets of each satellite, with the newest last."""
    segments: list[Segment]
    refused: list[RejectedEntry]
    warnings: list[str]

    def add_newest_elements(self, catalogs: Sequence[tuple[str, Catalog]]) -> None:
        """Take one element set for each satellite, as version 1 of the rules does."""
        parts = [catalog for _, catalog in catalogs]
        if len(parts) > 1:
            parts = [make_catalog((0, e) for catalog in parts for e in catalog.elements)]
            self.refused += parts[0].refused
        self.sets = [[FiledSet(e, "", 0)] for catalog in parts for e in catalog.elements]

    def add_element_histories(self, catalogs: Sequence[tuple[str, Catalog]]) -> None:
        """Group all element sets by satellite, and order the ephemerides without duplicates."""
        sets = [FiledSet(e, file, line) for file, each in catalogs for line, e in each.sets]
        self.sets, conflicts, shared_numbers = identify(sets)
        self.refused = [*(item for item in self.refused if item.code != "superseded"), *conflicts]
        self.warnings += shared_numbers
        unique = {segment.digest: segment for segment in self.segments}
        self.segments = sorted(
            unique.values(), key=lambda s: (site_order(s.name), s.begin, s.digest)
        )

    def prefer_ephemerides(self, rules: int) -> dict[str, str]:
        """Drop the elements of each satellite that has an ephemeris, and return its other names."""
        match = match_ephemerides if rules >= 3 else _match_by_name
        newest = [own[-1].elements for own in self.sets]
        self.segments, replaced, aliases, merges = match(self.segments, newest)
        self.warnings += merges
        for index, name in sorted(replaced.items()):
            if fold(newest[index].name) == fold(name):  # `merges` counts the others
                reason = "its ephemeris is used instead"
                self.refused += [each.superseded(reason) for each in self.sets[index]]
        self.sets = [own for index, own in enumerate(self.sets) if index not in replaced]
        return aliases

    def keep(self, select: Callable[[tuple[str, ...]], Iterable[str]]) -> None:
        """Keep only the satellites whose names `select` returns."""
        tabled = {fold(segment.name): segment.name for segment in self.segments}
        chosen = set(select((*(own[-1].elements.name for own in self.sets), *tabled.values())))
        self.sets = [own for own in self.sets if own[-1].elements.name in chosen]
        self.segments = [each for each in self.segments if tabled[fold(each.name)] in chosen]


def _match_by_name(segments: Sequence[Segment], elements: Sequence[Elements]) -> Matched:
    """Find the element sets that ephemerides replace under rules 1 and 2, which compare names."""
    tabled = {fold(segment.name) for segment in segments}
    replaced = {at: e.name for at, e in enumerate(elements) if tabled and fold(e.name) in tabled}
    return Matched(list(segments), replaced, {}, [])


def _read_all(
    documents: Iterable[Document | RejectedEntry], rules: int
) -> tuple[list[tuple[str, Catalog]], list[Segment], list[RejectedEntry], list[str]]:
    """Parse documents into (file, catalogue) pairs, ephemeris segments, rejections and warnings."""
    catalogs = []
    segments = list[Segment]()
    refused = []
    warnings = list[str]()
    states = 0
    for document in documents:
        if isinstance(document, RejectedEntry):
            refused.append(document)
            continue
        try:
            content = read_document(document, rules)
        except InputError as error:
            refused.append(RejectedEntry(0, "", error.code, error.message, document.file))
            if document.file.rpartition("/")[2] == hypatia.LINKS:
                warnings.append(f"{document.file}: for Hypatia's links, give the unpacked folder")
            continue
        if isinstance(content, Catalog):
            catalogs.append((document.file, content))
            warnings += [f"{document.file}: {caution}" for caution in content.cautions]
        else:
            segments += content.segments
            states += sum(segment.instants.size for segment in content.segments)
            check_size(states)
        refused += [replace(item, file=document.file) for item in content.refused]
    if not catalogs and not segments:
        first = refused[0] if refused else RejectedEntry(0, "", "empty-catalog", "no file to read")
        raise InputError(first.code, ": ".join(filter(None, (first.file, first.reason))))
    return catalogs, segments, refused, warnings


def sky_from_hypatia(texts: Mapping[str, str], stations: Sequence[GroundStation] = ()) -> LoadedSky:
    """Load a Hypatia folder, given as texts by file name. Its stations precede `stations`."""
    folder = read_folder(texts)
    return LoadedSky(
        sky_from_folder(folder, stations), cautions=tuple(hypatia.consistency_warnings(folder))
    )


def describe_rejections(refused: Sequence[RejectedEntry]) -> list[str]:
    """Return warning lines with the number of rejected entries and the first few of them."""
    if not refused:
        return []
    lines = [f"{len(refused)} refused, the rest is used:"]
    for item in refused[:REFUSED_LISTED]:
        place = " ".join(filter(None, (item.file, f"line {item.line}" if item.line else "")))
        lines.append(": ".join(filter(None, (place, item.name, item.reason))))
    if len(refused) > REFUSED_LISTED:
        lines.append(f"and {len(refused) - REFUSED_LISTED} more; --json has them all")
    return lines
