"""A trivial HTTP server for `clock_server.py PORT`, which streams the time of each chunk.

A request's JSON gives the number of chunks as `max_tokens`, and their interval as `token_s`.
"""

import json
import socketserver
import sys
import time
from http.server import BaseHTTPRequestHandler

PADDING = "x" * 200
"""Text that makes a chunk about as long as one of llama-server."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for _ in range(request["max_tokens"]):
            if pause_s := request.get("token_s"):
                self.wfile.flush()
                time.sleep(pause_s)
            line = f'data: {{"sent_at": {time.monotonic()}, "text": "{PADDING}"}}\n\n'.encode()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
        self.wfile.write(b"0\r\n\r\n")


if __name__ == "__main__":
    socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
