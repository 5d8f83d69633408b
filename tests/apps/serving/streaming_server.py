"""A small HTTP server that streams tokens as OpenAI's does: streaming_server.py PORT VERSION.

The version "sick" never becomes healthy. A request's JSON may set `max_tokens` and `token_s`, and
`crash_after` for the number of tokens after which the process ends. With `unframed`, the answer has
no length and ends with its connection. Requests with `first_token_s` are answered one at a time,
and wait so long for their first token.
"""

import http.server
import json
import os
import socket
import sys
import threading
import time
from contextlib import suppress

PORT = int(sys.argv[1])
VERSION = sys.argv[2]
COUNTS = {"begun": 0, "left": 0}
"""The number of answers that were begun, and of those whose clients have left."""

BUSY = threading.Lock()


def successes(address):
    """Yield the uses of the network that the sandbox allows, given a port of the test."""
    with suppress(OSError), socket.create_connection(address):
        yield "connect"
    with suppress(OSError), socket.socket() as client:
        client.sendto(b"?", socket.MSG_FASTOPEN, address)
        yield "fast open"
    with suppress(OSError), socket.create_server(("127.0.0.1", 0)):
        yield "bind"
    with suppress(OSError), socket.socket() as unbound:
        unbound.listen()
        if unbound.getsockname()[1]:
            yield "listen"
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM):
        yield "udp"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        if self.path == "/health":
            is_sick = VERSION == "sick" or COUNTS.get("sick")
            return self.send_json(503 if is_sick else 200, {})
        if self.path.startswith("/try/"):
            return self.send_json(200, list(successes(("127.0.0.1", int(self.path[5:])))))
        self.send_json(200, COUNTS)

    def do_PUT(self):
        """Describe the request, and become unhealthy if its path says so."""
        COUNTS["sick"] = self.path == "/sick"
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.send_json(201, {"path": self.path, "headers": headers, "body": self.body().decode()})

    def do_POST(self):
        request = json.loads(self.body())
        if "first_token_s" not in request:
            return self.answer(request)
        with BUSY:
            time.sleep(request["first_token_s"])
            self.answer(request)

    def answer(self, request):
        COUNTS["begun"] += 1
        if request.get("crash_after") == 0:
            os._exit(3)
        is_framed = not request.get("unframed")
        self.close_connection = not is_framed
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        if is_framed:
            self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        try:
            for line in self.lines(request):
                self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line) if is_framed else line)
            self.wfile.write(b"0\r\n\r\n" if is_framed else b"")
        except ConnectionError:
            COUNTS["left"] += 1

    def lines(self, request):
        for number in range(request.get("max_tokens", 5)):
            if number == request.get("crash_after"):
                os._exit(3)
            choice = {"index": 0, "delta": {"content": f"{VERSION}{number} "}}
            chunk = {"object": "chat.completion.chunk", "model": VERSION, "choices": [choice]}
            yield b"data: %s\n\n" % json.dumps(chunk).encode()
            time.sleep(request.get("token_s", 0.02))
        yield b"data: [DONE]\n\n"

    def body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def send_json(self, status, value):
        data = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *arguments):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def server_bind(self):
        """Bind without the lookup of the host's name, for which there is no network."""
        self.socket.bind(self.server_address)


sys.stderr.write(f"version {VERSION} has the token {os.environ.get('TOKEN')}\n")
Server(("127.0.0.1", PORT), Handler).serve_forever()
