"""A library whose private modules we import has an upper bound, and one module imports them.

Not every internal module has an underscore. A library without an upper bound is therefore imported
only as a whole, or through the modules in `DOCUMENTED`.
"""

import ast
import sys
import tomllib
from functools import cache
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from source_files import PACKAGES, ROOT, SOURCES, name_of, tree_of

CANNOT_BE_BOUNDED = {
    "_pytest": "The plugin runs inside the user's own pytest, which meshd does not install.",
    "_typeshed": "It exists only in type checkers.",
}
"""The private packages that no requirement of ours installs, each with the reason."""

DOCUMENTED = {
    "cryptography": """
        exceptions hazmat.primitives.asymmetric hazmat.primitives.asymmetric.ed25519
        hazmat.primitives.asymmetric.x25519 hazmat.primitives.ciphers.aead hazmat.primitives.hashes
        hazmat.primitives.kdf.hkdf hazmat.primitives.serialization
    """,
    "defusedxml": "sax",
    "google": "protobuf.message",
    "jinja2": "ext parser sandbox",
    "joblib": "parallel",
    "matplotlib": "collections colors figure font_manager patches ticker",
    "msgspec": "structs",
    "numpy": "polynomial typing",
    "onnxruntime": "capi",  # Its manual's examples import the exceptions from there.
    "packaging": "markers requirements specifiers tags utils version",
    "prometheus_client": "core registry",
    "rich": "console text",
    "scipy": "integrate optimize sparse sparse.csgraph spatial special",
    "sgp4": "api",
    "sklearn": "datasets model_selection neural_network",
    "skyfield": "api framelib sgp4lib",
    "starlette": "applications background exceptions middleware requests responses routing types",
    "wasmtime": "component",
}
"""The modules that a library's own manual offers. Look a module up there before you add it."""


def internal_modules(tree: ast.Module) -> set[str]:
    """Return the inner modules of other libraries that some code imports, except `DOCUMENTED`."""
    modules = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            modules.add(node.module)
    return {
        f"{library}.{inner}"
        for library, _, inner in (module.partition(".") for module in modules)
        if library not in PACKAGES and library not in sys.stdlib_module_names
        if inner and inner not in DOCUMENTED.get(library, "").split()
    }


def libraries_imported_privately(tree: ast.Module) -> set[str]:
    """Return the other libraries from which some code imports a private module or name."""
    paths = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            paths += [alias.name.split(".") for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            paths += [[*node.module.split("."), alias.name] for alias in node.names]
    private = {
        path[0] for path in paths if any(part[0] == "_" and part[-2:] != "__" for part in path)
    }
    return private - {*PACKAGES, *sys.stdlib_module_names}


@cache
def private_importers() -> dict[str, list[str]]:
    """Return the files that import private names, by the library."""
    importers: dict[str, list[str]] = {}
    for path in SOURCES:
        for library in libraries_imported_privately(tree_of(path)):
            importers.setdefault(library, []).append(name_of(path))
    return importers


def test_one_module_imports_the_private_names_of_each_library() -> None:
    assert {name: files for name, files in private_importers().items() if len(files) > 1} == {}


def test_a_library_whose_internals_we_import_has_an_upper_bound() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [lines for name, lines in project["optional-dependencies"].items() if name != "dev"]
    bounded = {
        canonicalize_name(requirement.name)
        for lines in (project["dependencies"], *extras)
        for requirement in map(Requirement, lines)
        if any(each.operator in ("<", "<=", "==", "~=") for each in requirement.specifier)
    }
    distributions = packages_distributions()
    importers = {
        module.partition(".")[0]: [name_of(path)]
        for path in SOURCES
        for module in internal_modules(tree_of(path))
    }
    unbounded = {
        library: files
        for library, files in (importers | private_importers()).items()
        if bounded.isdisjoint(map(canonicalize_name, distributions.get(library, [library])))
    }
    assert set(unbounded) == set(CANNOT_BE_BOUNDED), unbounded


@pytest.mark.parametrize(
    ("source", "libraries"),
    [
        ("import anyio._core", {"anyio"}),
        ("from anyio._core._eventloop import threadlocals", {"anyio"}),
        ("def late():\n    from trio import _threads as threads", {"trio"}),
        ("from trio import __version__, lowlevel as _lowlevel", set()),
        ("from meshd.base.names import _table", set()),
    ],
)
def test_private_imports_are_recognised(source: str, libraries: set[str]) -> None:
    assert libraries_imported_privately(ast.parse(source)) == libraries


def test_an_internal_module_is_recognised_without_an_underscore() -> None:
    source = "from hypercorn.utils import wrap_app\nimport hypercorn, numpy.typing, os.path"
    assert internal_modules(ast.parse(source)) == {"hypercorn.utils"}
