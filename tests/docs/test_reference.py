"""The generated pages match the code, and every error code and API field has a description."""

from collections.abc import Iterator
from inspect import signature
from pathlib import Path

import pytest

from meshd.cli.event_kinds import CODES_FILE
from meshd.client import Mesh
from tests.docs import reference_client, roles_table
from tests.docs.reference_errors import CODES, raised_codes, render_daemon_codes
from tests.docs.reference_http_api import undescribed
from tests.docs.reference_limits import LIMITS
from tests.docs.reference_pages import PAGES, REFERENCE

ROOT = Path(__file__).parents[2]
"""The root folder of the repository."""

EXPLAINED = [code for codes in CODES.values() for code in codes]
"""The error codes that the errors page lists, including any duplicates."""


@pytest.mark.long
@pytest.mark.parametrize("name", PAGES)
def test_page_is_what_the_code_says(name: str) -> None:
    assert (REFERENCE / name).read_text(encoding="utf-8") == PAGES[name](), "run: make docs"


def test_the_table_of_roles_and_conditions_is_what_the_code_says() -> None:
    assert roles_table.PAGE.read_text(encoding="utf-8") == roles_table.render(), "run: make docs"


@pytest.mark.long
def test_every_code_of_an_error_is_explained_once() -> None:
    assert sorted(raised_codes() - set(EXPLAINED)) == []
    assert len(EXPLAINED) == len(set(EXPLAINED))


@pytest.mark.long
def test_every_explained_code_is_in_the_source() -> None:
    source = "\n".join(_sources())
    refusals = {limit.refusal for limits in LIMITS.values() for limit in limits if limit.refusal}
    current = {*EXPLAINED, *refusals}
    assert [code for code in sorted(current) if f'"{code}"' not in source] == []


@pytest.mark.long
def test_the_shipped_error_codes_are_current() -> None:
    assert CODES_FILE.read_text(encoding="utf-8") == render_daemon_codes(), "run: make docs"


def test_every_field_and_parameter_of_the_http_api_is_described() -> None:
    assert undescribed() == []


def test_every_method_of_the_client_has_one_place_on_its_page() -> None:
    listed = [name for _, names in reference_client.SECTIONS.values() for name in names.split()]
    assert sorted(listed) == [name for name in dir(Mesh) if not name.startswith("_")]


@pytest.mark.parametrize("name", [name for name in dir(Mesh) if not name.startswith("_")])
def test_a_method_of_the_client_describes_exactly_its_arguments(name: str) -> None:
    function = reference_client.function_of(name)
    described = reference_client.entries(reference_client.parts_of(function).get("Args", ""))
    assert [each.lstrip("*") for each in described] == [*signature(function).parameters][1:]


def _sources() -> Iterator[str]:
    for package in ("meshd", "protocols", "sim"):
        for path in (ROOT / package).rglob("*.py"):
            yield path.read_text(encoding="utf-8")
