"""Stands for the company that receives the webhook. It prints each request whose idempotency key is new."""

from http.server import BaseHTTPRequestHandler, HTTPServer

ADDRESS = "127.0.0.1:7490"
SEEN: set[str] = set()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body, key = self.rfile.read(int(self.headers["Content-Length"])), self.headers["Idempotency-Key"]
        if key not in SEEN:
            SEEN.add(key)
            print(body.decode(), flush=True)
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    host, _, port = ADDRESS.partition(":")
    HTTPServer((host, int(port)), Handler).serve_forever()
