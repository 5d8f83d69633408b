"""Entry point for `python -m meshd.cli`, which the unit file from `meshd unit` runs."""

from meshd.cli import main

main()
