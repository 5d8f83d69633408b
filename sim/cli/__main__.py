"""Entry point of `python -m sim.cli`, which is equivalent to `meshsim`.

The worker processes of a sweep import this module too, so it must not run a command on import.
"""

from sim.cli import main

if __name__ == "__main__":
    main()
