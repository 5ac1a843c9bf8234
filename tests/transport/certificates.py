"""Certificates in a temporary directory, and TLS clients that stop halfway."""

import ssl
from contextlib import suppress

from fencepost import Credentials
from fencepost.server.config.certificates import Authority
from fencepost.server.config.cluster_files import replace_files, write_new
from fencepost.transport.tls.contexts import Files
from fencepost.transport.tls.node import NodeTls, never_revoked


class Pki:
    def __init__(self, folder):
        self.folder, self.ca = folder, folder / "ca.crt"
        write_new(folder, Authority.create(folder).files())

    def issue(self, name, role="peer", host="127.0.0.1", days=365):
        replace_files(Authority.open(self.folder).issue(name, [role], [host], days))
        return Files(self.ca, self.folder / f"{name}.crt", self.folder / f"{name}.key")

    def node(self, name="n1", revoked=never_revoked, **options):
        return NodeTls(name, self.issue(name), revoked=revoked, **options)

    def client(self, name="shop", role="submit", ca=None, days=365):
        files = self.issue(name, role, days=days)
        return Credentials(ca=ca or self.ca, cert=files.cert, key=files.key)


def client_hello(ca):
    context, outgoing = Files(ca, None, None).context(server=False), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    return outgoing.read()
