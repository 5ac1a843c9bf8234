"""A NATS server with JetStream, inspected over a plain socket so that it can be used from any loop."""

import base64
import json
import re
import socket

from fencepost.jepsen.rigs.servers import Server

from .program import require

CONFIGURATION = """
no_auth_user: admin
authorization {
  users: [
    {user: admin, password: admin}
    {user: app, password: "hunter/2", permissions: {publish: {deny: "credits.7"}}}
  ]
}
"""


class NatsServer(Server):
    name = "nats"

    def command(self):
        path = self.folder / "nats.conf"
        path.write_text(f'listen: "127.0.0.1:{self.port}"\n{CONFIGURATION}')
        return [require("nats-server", package="nats-server"), "-js", "-sd", str(self.folder), "-c", str(path)]

    def api(self, call, **body):
        """One call of the stream API on the stream S."""
        data = json.dumps(body) if body else ""
        request = f'CONNECT {{"verbose":false}}\r\nSUB r 1\r\nPUB $JS.API.STREAM.{call}.S r {len(data)}\r\n{data}\r\n'
        with socket.create_connection(("127.0.0.1", self.port), 30) as link, link.makefile("rb") as lines:
            link.sendall(request.encode())
            return json.loads(next(line for line in lines if line.startswith(b"{")))

    def stream(self, call="CREATE", **config):
        if call == "CREATE":
            self.api("DELETE")
        assert "error" not in self.api(call, **{"name": "S", "subjects": ["credits.>"], **config})

    def messages(self):
        """The id, subject and body of each stored message."""
        found = []
        while message := self.api("MSG.GET", seq=len(found) + 1).get("message"):
            key = re.search("Nats-Msg-Id: (.*)\r", base64.b64decode(message["hdrs"]).decode())[1]
            found.append((key, message["subject"], base64.b64decode(message.get("data", ""))))
        return found

    def ids(self):
        return [key for key, _, _ in self.messages()]
