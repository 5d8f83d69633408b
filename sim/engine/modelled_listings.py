"""The listings of modelled outputs that differ from run to run, and are correct all the same."""

from meshd.core.files import listing_of
from protocols.cid import cid_of
from protocols.files import OutputFile
from protocols.types import Cid

OUTPUT_BYTES = 64
"""Size of a modelled output whose command sets none, which is that of a BLAKE2b hash."""


def record_listing(equivalents: dict[Cid, Cid], file: OutputFile) -> None:
    """Record which expected listing that of a file stands for, if the file stands for another."""
    if expected := equivalents.get(file.cid):
        usual = OutputFile(file.name, expected, OUTPUT_BYTES)
        equivalents[cid_of(listing_of([file]))] = cid_of(listing_of([usual]))
