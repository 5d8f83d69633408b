"""Reads what a project's pyproject.toml says should run, and makes a mesh match it."""
