"""Validation of the Python jobs that the client builds around a function or its requirements."""

import logging
from pathlib import Path
from typing import Any

from meshd.base.intake.documents import ParsedDocument
from meshd.host.jobfiles.read import ParsedJob, check_job


def check_generated_job(keys: dict[str, Any], folder: Path, source: str, name: str) -> ParsedJob:
    """Validate a job as `check_job` does, and log the warnings about its region.

    Warnings about the program do not apply, because the client chooses or completes it.
    """
    parsed = check_job(ParsedDocument(keys), folder, source, name)
    for warning in parsed.region_warnings:
        logging.getLogger("meshd").warning(warning)
    return parsed
