"""A mock payment provider. It stores its first response to each idempotency key, even an error, and repeats it.

POST /charges    the card "declined" gets a 402; "error-before" and "error-after" get a 500, before or after the charge
GET /charges     every charge that was made, or with ?order=NUMBER those of one order
"""

import json
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ADDRESS = "127.0.0.1:7402"

charges = []
responses = {}
lock = threading.Lock()


def charge(request):
    if request["card"] == "declined":
        return 402, {"error": "the card was declined"}
    if request["card"] == "error-before":
        return 500, {"error": "something went wrong"}
    charges.append({"id": f"ch_{len(charges) + 1}", "order": request["order"], "cents": request["cents"]})
    if request["card"] == "error-after":
        return 500, {"error": "something went wrong"}
    return 201, charges[-1]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        order = self.path.partition("?order=")[2]
        self.respond(200, [each for each in charges if order in ("", str(each["order"]))])

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        key = self.headers["Idempotency-Key"]
        with lock:
            replayed = key in responses
            if not replayed:
                responses[key] = charge(request)
        self.respond(*responses[key], replayed=replayed)

    def respond(self, status, body, replayed=False):
        data = json.dumps(body).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        if replayed:
            self.send_header("Idempotent-Replayed", "true")
        self.end_headers()
        self.wfile.write(data)


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, request, client_address):
        if not isinstance(sys.exception(), ConnectionError):  # A node may die in mid-request.
            super().handle_error(request, client_address)


if __name__ == "__main__":
    host, port = ADDRESS.split(":")
    with suppress(KeyboardInterrupt):
        Server((host, int(port)), Handler).serve_forever()
