"""A read-only client for version 2 of the Starlink API for business accounts.

It signs in with OAuth client credentials, renews its token when the service rejects it, follows
pages, and waits when the service limits the rate of requests.
"""

import json
import time
from collections.abc import Callable
from email.message import Message
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from http.client import HTTPException
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPRedirectHandler, ProxyHandler, Request, build_opener

import msgspec

from meshd.base.escaping import for_header
from meshd.base.waits import Backoff
from protocols.errors import InputError, MeshError
from protocols.types import SECOND

API_ATTEMPTS_MAX = 6
"""Maximum number of attempts at one request while the Starlink API is busy or failing."""

API_WAIT_MAX_S = 120.0
"""Longest wait for the rate limit of the Starlink API, which counts requests per minute."""

_TIMEOUT_S = 30.0
"""Time after which a silent connection is given up."""

_RESPONSE_BYTES_MAX = 16 << 20
"""Maximum size of a response. A page of 100 records takes about 100 kB."""


class Terminal(msgspec.Struct, frozen=True, rename="camel"):
    """A user terminal, which is a dish."""

    user_terminal_id: str
    nickname: str | None = None
    kit_serial_number: str | None = None
    service_line_number: str | None = None


class ServiceLine(msgspec.Struct, frozen=True, rename="camel"):
    """A subscription, which ties terminals to a service address."""

    service_line_number: str
    address_reference_id: str | None = None
    nickname: str | None = None
    active: bool = True


class ServiceAddress(msgspec.Struct, frozen=True, rename="camel"):
    """A service address, with its coordinates in degrees."""

    address_reference_id: str
    latitude: float | None = None
    longitude: float | None = None


class _Page[Record](msgspec.Struct, rename="camel"):
    is_last_page: bool
    results: list[Record] | None = None
    total_count: int | None = None


class _Listing[Record](msgspec.Struct, rename="camel"):
    content: _Page[Record] | None = None
    is_valid: bool = True


class _Response(NamedTuple):
    status: int
    headers: Message
    body: bytes


class _NoRedirects(HTTPRedirectHandler):
    """Leaves redirects unfollowed, since they would carry the credentials to another address."""

    def redirect_request(self, *arguments: Any, **keywords: Any) -> None:
        return None


class StarlinkAccount:
    """The account that a service account's client id and secret give access to.

    Args:
        url: The address of the API, up to and including `/api`.
        client_id: The id of the service account.
        secret: One of its secrets.
        report: Receives a line of progress for each page and each wait.
        sleep: Waits for a number of seconds.
    """

    def __init__(
        self,
        url: str,
        client_id: str,
        secret: str,
        report: Callable[[str], None],
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        parts = urlsplit(url)
        is_local = parts.hostname in ("localhost", "127.0.0.1", "::1")
        if parts.scheme != "https" and not (parts.scheme == "http" and is_local):
            message = f"{url} would get the secret unencrypted: give an address with https://"
            raise InputError("usage", message)
        self._url = url.rstrip("/")
        self._credentials = {"client_id": client_id, "client_secret": secret}
        self._report = report
        self._sleep = sleep
        self._opener = build_opener(_NoRedirects, ProxyHandler({} if is_local else None))
        self._token = ""

    def list_all[Record](self, resource: str, kind: type[Record]) -> list[Record]:
        """Return every record of a resource, such as `user-terminals`, from all its pages.

        Raises:
            MeshError: "starlink-api" if the service refuses, cannot be reached, or sends an
                incomplete list.
        """
        records: dict[Record, None] = {}
        number = 0
        while True:
            page = self._page(resource, kind, number)
            known = len(records)
            records.update(dict.fromkeys(page.results or ()))
            self._report(f"reading {resource}: {len(records):,} of {page.total_count or 0:,}")
            if page.is_last_page or len(records) == known:
                break
            number += 1
        if not page.is_last_page or page.total_count not in (None, len(records)):
            raise _failure(
                f"it sent {len(records):,} {resource} of {page.total_count}. The account may have "
                "changed meanwhile: run the command again"
            )
        return list(records)

    def _page[Record](self, resource: str, kind: type[Record], number: int) -> _Page[Record]:
        url = f"{self._url}/public/v2/{resource}?page={number}"
        response = self._get(url) if self._token else None
        if response is None or response.status == HTTPStatus.UNAUTHORIZED:
            self._sign_in()
            response = self._get(url)
        if response.status == HTTPStatus.FORBIDDEN:
            raise _failure(
                f"the service account may not list {resource}. Give it the View permission for "
                "Device management, Service plan and Account information"
            )
        if response.status != HTTPStatus.OK:
            raise _failure(f"it did not list {resource}: {_reason(response)}")
        try:
            listing = msgspec.json.decode(response.body, type=_Listing[kind])  # type: ignore[valid-type]
        except msgspec.MsgspecError as error:
            raise _failure(f"its list of {resource} cannot be read: {error}") from None
        if not listing.is_valid or listing.content is None:
            raise _failure(f"it did not list {resource}: {_reason(response)}")
        return listing.content

    def _sign_in(self) -> None:
        form = urlencode({"grant_type": "client_credentials", **self._credentials}).encode()
        response = self._send(Request(f"{self._url}/auth/connect/token", form))
        token = _object_in(response).get("access_token")
        if response.status != HTTPStatus.OK or not isinstance(token, str):
            raise _failure(
                f"it gave no token ({_reason(response)}). Check the client id and the secret of "
                "the V2 service account"
            )
        self._token = for_header(token, "the token of the Starlink API")

    def _get(self, url: str) -> _Response:
        return self._send(Request(url, headers={"Authorization": f"Bearer {self._token}"}))

    def _send(self, request: Request) -> _Response:
        """Send a request, and repeat it while the service is busy or failing."""
        for attempt in range(1, API_ATTEMPTS_MAX):
            response = self._exchange(request)
            if response.status not in (429, 500, 502, 503, 504):
                return response
            usual_s = Backoff(SECOND).delay_ns(attempt) / SECOND
            wait_s = _retry_after_s(response.headers, default=usual_s)
            if wait_s > API_WAIT_MAX_S:
                raise _failure(f"it asks for a pause of {wait_s:.0f} s: try again after that")
            self._report(f"the service answered {_reason(response)}; waiting {wait_s:.0f} s")
            self._sleep(wait_s)
        return self._exchange(request)

    def _exchange(self, request: Request) -> _Response:
        try:
            try:
                reply = self._opener.open(request, timeout=_TIMEOUT_S)
            except HTTPError as refusal:
                reply = refusal
            with reply:
                return _Response(reply.status, reply.headers, reply.read(_RESPONSE_BYTES_MAX))
        except (OSError, HTTPException) as error:
            reason = getattr(error, "reason", error)
            raise _failure(f"{self._url} cannot be reached: {reason}") from None


def _retry_after_s(headers: Message, default: float) -> float:
    """Return the wait that a Retry-After header asks for, as seconds or as a date."""
    value = headers.get("Retry-After", "").strip()
    if value.isascii() and value.isdigit():
        return float(value)
    try:
        wait = parsedate_to_datetime(value) - parsedate_to_datetime(headers.get("Date", ""))
        return max(0.0, wait.total_seconds())
    except ValueError, TypeError:
        return default


def _object_in(response: _Response) -> dict[str, Any]:
    try:
        body = json.loads(response.body)
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def _reason(response: _Response) -> str:
    """Return the status of a response, with the errors that its body names."""
    body = _object_in(response)
    errors = body.get("errors")
    details = [body.get("error")]
    if isinstance(errors, list):
        details += [each.get("errorMessage") for each in errors if isinstance(each, dict)]
    return ", ".join([f"status {response.status}", *(str(each)[:200] for each in details if each)])


def _failure(reason: str) -> MeshError:
    return MeshError("starlink-api", f"the Starlink API failed: {reason}")
