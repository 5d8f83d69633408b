"""A server on loopback that behaves like the Starlink API."""

import json
import threading
import uuid
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

SECRET = "a+b&c=d/é"
NICKNAMES = ["=1+1", "Total", "Mine, shaft\n2", "Pier", "pier", "/var", "東京"]


def account(size):
    """Return an account's records by resource. The last two terminals have no place."""
    numbers = range(size)
    references = [str(uuid.UUID(int=n)) for n in numbers]
    dishes = [
        {"userTerminalId": f"ut-{n}", "nickname": None, "serviceLineNumber": f"SL-{n}"}
        for n in numbers
    ]
    for dish, nickname in zip(dishes, NICKNAMES, strict=False):
        dish["nickname"] = nickname
    dishes[-1]["serviceLineNumber"] = None
    lines = [
        {"serviceLineNumber": f"SL-{n}", "addressReferenceId": references[n], "nickname": f"L{n}"}
        for n in reversed(numbers)
    ]
    addresses = [
        {"addressReferenceId": references[n], "latitude": -n / 8, "longitude": n / 4 + 1}
        for n in numbers
    ]
    addresses[-2] |= {"latitude": 0, "longitude": 0}
    return {"user-terminals": dishes, "service-lines": lines, "addresses": addresses}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        expected = {"grant_type": "client_credentials", "client_id": "id", "client_secret": SECRET}
        if self.path != "/api/auth/connect/token" or form != expected:
            return self.reply(400, {"error": "invalid_client"})
        self.server.tokens += 1
        self.server.uses_left = 4
        return self.reply(200, {"access_token": f"t{self.server.tokens}", "expires_in": 900})

    def do_GET(self):
        server = self.server
        if server.refusals:
            return self.reply(*server.refusals.pop(0))
        server.uses_left -= 1
        if self.headers["Authorization"] != f"Bearer t{server.tokens}" or server.uses_left < 0:
            return self.reply(401)
        url = urlsplit(self.path)
        records = server.records[url.path.removeprefix("/api/public/v2/")]
        page = int(dict(parse_qsl(url.query))["page"])
        content = {"pageIndex": page, "limit": 100, "totalCount": len(records)}
        content |= {"isLastPage": 100 * page + 100 >= len(records)}
        body = {"isValid": True, "content": content | {"results": records[100 * page :][:100]}}
        server.exchanges.append((url, body))
        server.after_page(records)
        return self.reply(200, body)

    def reply(self, status, body=None, headers=()):
        self.send_response(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode() if body else b"")

    def log_message(self, *arguments):
        pass


@contextmanager
def starlink_server():
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        vars(server).update(records=account(230), tokens=0, refusals=[], exchanges=[])
        server.after_page = lambda records: None
        server.url = f"http://127.0.0.1:{server.server_port}/api"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()
