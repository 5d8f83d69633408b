"""The real program that tests run as a service with guardians."""

LEDGER = ("sh", "-c", 'cat; for transfer; do echo "$transfer"; done', "ledger")
"""A program that appends each request to its state, and so would show one that is applied twice."""
