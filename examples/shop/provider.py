"""A mock payment provider. It stores its first response to each idempotency key, even an error, and repeats it.

POST /charges               a charge, as JSON
POST /v1/payment_intents    a charge, as the stripe package sends it
POST /v1/charges/ID         a receipt for that charge, to receipt_email
GET /charges, /receipts     all that were made; /charges?order=NUMBER has those of one order

The card decides what happens:

declined, unknown           402 or 400
error-before, error-after   500, before or after the charge
busy                        429 for the first request with each key
lost                        the charge is made, and the connection closes before the first response
slow                        the charge takes two seconds, during which its key gets a 409
"""

import json
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

ADDRESS = "127.0.0.1:7402"

charges, receipts = [], []
requests, responses, throttled = {}, {}, set()
lock = threading.Lock()
delay = partial(time.sleep, 2)


def error(status, kind, message):
    return status, {"error": {"type": kind, "message": message}}


def charge(order, cents, card):
    if card == "declined":
        return error(402, "card_error", "the card was declined")
    if card == "error-before":
        return error(500, "api_error", "something went wrong")
    if card == "slow":
        delay()
    with lock:
        made = {"id": f"ch_{len(charges) + 1}", "order": order, "cents": cents}
        charges.append(made)
    return error(500, "api_error", "something went wrong") if card == "error-after" else (201, made)


def execute(path, request):
    if path == "/charges":
        return charge(request["order"], request["cents"], request["card"])
    if path == "/v1/payment_intents":
        status, body = charge(request["metadata[order]"], int(request["amount"]), request["payment_method"])
        return (200, {"status": "succeeded", "latest_charge": body["id"]}) if status == 201 else (status, body)
    receipts.append({"charge": path.removeprefix("/v1/charges/"), "email": request["receipt_email"]})
    return 200, {}


def refusal(key, card, request):
    """The response to a request that is not executed. Such a response is not stored."""
    if card == "unknown":
        return error(400, "invalid_request_error", "there is no such card")
    if card == "busy" and key not in throttled:
        throttled.add(key)
        return error(429, "invalid_request_error", "too many requests")
    if requests.get(key, request) != request:
        return error(400, "idempotency_error", "the key was used for another request")
    if key in requests and key not in responses:
        return error(409, "idempotency_error", "a request with this key is in progress")
    return None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        path, _, order = self.path.partition("?order=")
        made = receipts if path == "/receipts" else charges
        self.respond(200, [each for each in made if order in ("", str(each.get("order")))])

    def do_POST(self):
        length = int(self.headers["Content-Length"])
        if len(body := self.rfile.read(length)) < length:
            raise ConnectionError("the request is incomplete")
        request = json.loads(body) if self.path == "/charges" else dict(parse_qsl(body.decode()))
        key, card = self.headers["Idempotency-Key"], request.get("card", request.get("payment_method"))
        with lock:
            refused, replayed = refusal(key, card, request), key in responses
            if not refused:
                requests[key] = request
        if refused:
            return self.respond(*refused)
        if not replayed:
            responses[key] = execute(self.path, request)
        if card == "lost" and not replayed:
            self.close_connection = True
            return None
        return self.respond(*responses[key], replayed=replayed)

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


def listen():
    host, port = ADDRESS.split(":")
    return Server((host, int(port)), Handler)


if __name__ == "__main__":
    with listen() as server, suppress(KeyboardInterrupt):
        server.serve_forever()
