"""Halves the time in which a worker loads its program, which is a zip archive of source files."""

import sys
from zipimport import zipimporter


class _Importer(zipimporter):
    """An importer that does not compile a module merely to learn the name of its file."""

    def get_filename(self, fullname: str) -> str:
        suffix = "/__init__.py" if self.is_package(fullname) else ".py"
        return f"{self.archive}/{fullname.replace('.', '/')}{suffix}"


def compile_once() -> None:
    """Make the further imports from this archive compile each module once instead of twice."""
    archive = __file__.rsplit("/", 2)[0]
    for path in (archive, f"{archive}/{__package__}", f"{archive}/cloudpickle"):
        sys.path_importer_cache[path] = _Importer(path)
