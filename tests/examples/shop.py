"""A client for a running copy of examples/shop."""

import json
import re
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlencode


class Shop:
    def __init__(self, folder):
        self.folder = folder
        [self.web] = self._addresses("run.py")
        [self.provider] = self._addresses("provider.py")

    def _addresses(self, name):
        return re.findall(r"127\.0\.0\.1:\d+", (self.folder / name).read_text())

    def order(self, **form):
        """Whether the shop confirmed the order."""
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        try:
            return request(self.web, "POST", "/", urlencode(form), headers)[0] == 302
        except OSError, HTTPException:
            return False

    def show(self, order):
        return json.loads(request(self.web, "GET", f"/orders/{order}")[1])

    def charges(self, order=""):
        return json.loads(request(self.provider, "GET", f"/charges?order={order}")[1])


def request(address, *arguments):
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request(*arguments)
        response = connection.getresponse()
        return response.status, response.read()
