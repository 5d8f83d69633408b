"""A local mesh whose page a test compares with the commands."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.cli.conftest import meshd


@dataclass(frozen=True)
class LocalMesh:
    """A mesh from `meshd local up`. Commands and the page talk to its first node."""

    folder: Path

    def run(self, *words: str) -> Any:
        result = meshd(*words, "--json", MESHD_HOME=str(self.folder))
        assert result.code == 0, result
        return result.json

    def address(self, *flags: str) -> str:
        return self.run("dashboard", "--no-open", "--port", "0", *flags)["address"]

    def status_of(self, job: str) -> str:
        return next(row["status"] for row in self.run("job", "ls") if row["job"] == job)

    def log_of(self, job: str) -> str:
        result = meshd("job", "logs", job, MESHD_HOME=str(self.folder))
        return result.out + result.err

    def faults(self) -> list[list[str]]:
        links = self.run("local", "ls")["links"]
        return sorted(sorted(link["between"]) for link in links if link["fault"])
