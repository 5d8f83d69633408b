"""Tests of script headers, platforms and index settings, which need no process."""

from pathlib import Path

import pytest

from meshd.host.dependencies.index_settings import index_settings
from meshd.host.dependencies.origins import Origins
from meshd.host.dependencies.resolve import check_requirements
from meshd.host.dependencies.script_header import ScriptHeader, parse_header
from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError
from protocols.platforms import best_platform, pythons_in

EXAMPLE = """#!/usr/bin/env python
# /// script
# requires-python = ">=3.11"
# dependencies = [
#   "requests<3",
#   "rich",
# ]
#
# ///
import requests
"""
"""The example of PEP 723."""


def test_header_of_the_specification_is_read() -> None:
    assert parse_header(EXAMPLE, "s.py") == ScriptHeader(["requests<3", "rich"], ">=3.11")
    assert parse_header("print(1)\n", "s.py") == ScriptHeader([], "")


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("dependencies", "dependancies", "dependencies"),
        ("# ///\n", "", "up to a line"),
        ("# /// script", "#/// script", "line 2"),
        ('"rich",', "rich,", "line 6"),
        ('"rich"', "3", "line 6: dependencies.1.: expected `str`"),
        (">=3.11", "3.11", "requires-python"),
        ("#\n", "# [tool.uv]\n# no-index = true\n", "uv.toml"),
        ("import requests", "\n# /// script\n# ///", "second header"),
    ],
)
def test_faulty_header_is_refused_instead_of_ignored(old: str, new: str, reason: str) -> None:
    with pytest.raises(InputError, match=reason):
        parse_header(EXAMPLE.replace(old, new), "s.py")


def test_node_takes_the_newest_wheels_that_its_glibc_and_processor_can_load() -> None:
    built = ["x86_64-manylinux_2_17", "x86_64-manylinux_2_31", "aarch64-manylinux_2_36"]
    assert best_platform(built, "x86_64-manylinux_2_36") == "x86_64-manylinux_2_31"
    assert best_platform(built, "x86_64-manylinux_2_28") == "x86_64-manylinux_2_17"
    for own in ("aarch64-manylinux_2_31", "x86_64-unknown-linux-musl", ""):
        assert best_platform(built, own) is None


def test_versions_on_offer_are_sorted_as_numbers() -> None:
    features = ["python.3.12", "python.3.9", "python.3.12", "python.--x", "streams"]
    assert pythons_in(features) == ["3.9", "3.12"]


def test_requirements_may_be_the_text_of_a_file_but_not_options() -> None:
    text = "# mine\nnumpy >=2  # new\n\ndask[array]; os_name == 'posix'\r\n"
    assert check_requirements(text) == ["numpy >=2", "dask[array]; os_name == 'posix'"]
    for wrong in ("--no-binary :all:", "-e .", "numpy pandas", "./missing.whl", None):
        with pytest.raises(InputError):
            check_requirements([wrong])  # type: ignore[list-item]


def test_index_of_pip_is_used_unless_uv_has_its_own(tmp_path: Path) -> None:
    (tmp_path / "pip.conf").write_text("[global]\nindex-url = https://a%40b@pip.invalid/simple\n")
    environ = {"HOME": str(tmp_path), "PIP_CONFIG_FILE": str(tmp_path / "pip.conf")}
    first = index_settings(environ, Origins(tmp_path))
    assert first.environment["UV_INDEX_URL"] == "https://a%40b@pip.invalid/simple"
    (tmp_path / "uv.toml").write_text('[[index]]\nurl = "https://uv.invalid/simple"\n')
    second = index_settings(environ, Origins(tmp_path))
    assert "UV_INDEX_URL" not in second.environment
    assert first.fingerprint != second.fingerprint


def test_job_file_cannot_have_the_keys_of_python_jobs(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text('command = ["true"]\nrequirements = ["numpy"]\n')
    with pytest.raises(InputError, match="line 2: 'requirements' is only for a Job in Python"):
        read_job(tmp_path / "a.toml")
