"""Reads the JSON that `aws groundstation list-contacts` and `list-satellites` print.

The shapes are `ListContactsResponse` and `ListSatellitesResponse` of botocore's service model. A
contact names its satellite only by an ARN, to which the list of satellites adds a catalogue number.
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from meshd.orbits.contacts.booking_check import BookingList, BookingRow, RowUse
from meshd.orbits.sky.elements import RejectedEntry
from meshd.queries.interchange.booking_status import use_of
from meshd.queries.interchange.booking_times import booking_instant
from protocols.errors import InputError

_ADVICE = "repeat the option with a file from 'aws groundstation list-satellites'"
"""The remedy for a satellite whose catalogue number is not known."""


class _Contact(msgspec.Struct, frozen=True, rename="camel"):
    """One entry of `contactList`. Its times are ISO 8601 texts or Unix seconds."""

    ground_station: str
    start_time: str | float
    end_time: str | float
    contact_status: str
    satellite_arn: str | None = None
    """The satellite, which a contact that is reserved by azimuth and elevation does not have."""


class _Satellite(msgspec.Struct, frozen=True, rename="camel"):
    """One entry of `satellites`."""

    satellite_arn: str
    number: int = msgspec.field(default=0, name="noradSatelliteID")


class AwsListing(msgspec.Struct, frozen=True, rename="camel"):
    """A list of contacts or of satellites from AWS Ground Station, or both in one object."""

    contact_list: list[Any] | None = None
    satellites: list[_Satellite] = []
    next_token: str | None = None
    cli_token: str | None = msgspec.field(default=None, name="NextToken")

    def numbers(self) -> dict[str, int]:
        """Return the catalogue number of each satellite that has one, by its UUID."""
        return {_uuid(each.satellite_arn): each.number for each in self.satellites if each.number}

    def bookings(self, file: str, numbers: Mapping[str, int]) -> BookingList:
        """Return the contacts as bookings, with the catalogue `numbers` of all the files.

        Raises:
            InputError: "bad-bookings" if contacts name satellites, but there are no `numbers`.
        """
        entries = (each for each in self.contact_list or () if isinstance(each, dict))
        if not numbers and any(each.get("satelliteArn") for each in entries):
            raise InputError("bad-bookings", f"its satellites need catalogue numbers; {_ADVICE}")
        rows = []
        refused = []
        for position, entry in enumerate(self.contact_list or (), start=1):
            try:
                rows.append(_row(entry, numbers)._replace(file=file, entry=position))
            except InputError as error:
                name = f"entry {position} of the contacts"
                refused.append(RejectedEntry(0, name, error.code, error.message, file))
        warnings = []
        if self.next_token or self.cli_token:
            warnings.append("it is one page of a longer list (nextToken); give the other pages too")
        if self.contact_list == []:
            warnings.append("it lists no contact, so it changes no pass and restricts no station")
        return BookingList(tuple(rows), tuple(refused), tuple(warnings))


def parse_aws_listing(text: str) -> AwsListing | None:
    """Parse a list of AWS Ground Station, or return None if the text has another format.

    Raises:
        InputError: "bad-bookings" if the list is malformed.
    """
    if '"contacts"' in text or not re.search(r'"(contactList|satellites)"\s*:', text):
        return None
    try:
        return msgspec.json.decode(text, type=AwsListing, strict=False)
    except (msgspec.DecodeError, RecursionError) as error:
        problem = f"this is not a list as AWS Ground Station prints it: {error}"
        raise InputError("bad-bookings", f"{problem}; save each list unchanged in a file") from None


def _row(entry: object, numbers: Mapping[str, int]) -> BookingRow:
    try:
        contact = msgspec.convert(entry, _Contact)
    except msgspec.ValidationError as error:
        raise InputError("bad-booking", str(error)) from None
    use = use_of(contact.contact_status) if contact.satellite_arn else RowUse.NEITHER
    uuid = _uuid(contact.satellite_arn or "")
    if uuid not in numbers and use is RowUse.BOOK:
        problem = f"the satellite {uuid[:60]} has no catalogue number"
        raise InputError("unknown-site", f"{problem}; {_ADVICE}")
    return BookingRow(
        contact.ground_station,
        str(numbers.get(uuid, uuid)),
        booking_instant(str(contact.start_time)),
        booking_instant(str(contact.end_time)),
        status=contact.contact_status,
        use=use,
    )


def _uuid(arn: str) -> str:
    """Return the last part of a satellite's ARN, since the region before it is optional."""
    return arn.rpartition("/")[2]
