"""Install the latest version of each dependency that pyproject.toml allows, and try them all.

This is the step `upper-bounds` of `make long`. It ignores the locks, as `uv pip install .` does, so
it finds a new release of a library that breaks meshd. Arguments replace the tests that it runs.
"""

import sys

from tests.install.lower_bounds import try_versions

if __name__ == "__main__":
    sys.exit(try_versions([], sys.argv[1:]))
