"""The entry point of the `meshsim` command."""

from meshd.start import enter


def main() -> None:
    """Run the `meshsim` command line."""
    enter("sim.cli")


if __name__ == "__main__":
    main()
