"""An HTTP client that is authorized at the dashboard's server."""

import httpx


def client_of(address: str) -> httpx.Client:
    base, _, token = address.partition("/#token=")
    return httpx.Client(
        base_url=base, headers={"authorization": f"Bearer {token}"}, timeout=90, trust_env=False
    )
