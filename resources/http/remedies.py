"""Advice for operators on the errors of an HTTP resource. The advice is shown with the resource's health."""

import re

_REMEDIES = {
    r"rejects the client certificate": "set cert_file and key_file to a certificate that the API accepts",
    r"certificate is not accepted": "check the host in url and the clock; for a private authority, set ca_file",
    r"forward proxy": "check forward_proxy, its password, and that it allows this host",
    r"HTTP 40[13]": (
        "check the credentials (authorization_env or authorization_file, headers_env or headers_file) "
        "and their permissions at the provider"
    ),
    r"HTTP 407": "check the user and password in forward_proxy_env or forward_proxy_file",
    r"HTTP (404|405|410|3\d\d)": "check url, and the effect's path and method",
    r"HTTP 429": "set rate below the provider's limit",
    r"HTTP 5\d\d": "ask the provider; the commands are retried with the same keys, or go in doubt if naked",
    r"no answer": "check the provider and the network, and raise answer_timeout if the API is merely slow",
    r"cannot be reached": "check url, DNS and the network; the commands wait and are sent once it is reachable",
}


def remedy_for(error: str) -> str:
    """The first remedy whose pattern matches the error; empty if there is none."""
    # Cut the message after the HTTP status. The rest is the API's own text, which might match a pattern by chance.
    ours = re.sub(r"(HTTP \d+).*", r"\1", error, flags=re.DOTALL)
    return next((remedy for pattern, remedy in _REMEDIES.items() if re.search(pattern, ours)), "")
