"""Check a scope's token inside your own transaction or request (docs/leading.md).

with connection.transaction():
    guard(connection, leader.token)
    connection.execute("UPDATE …")
"""

from .sources.guards.drivers import guard, guard_async
from .sources.guards.tokens import environment_token, etcd_token, proxy_headers

__all__ = ["environment_token", "etcd_token", "guard", "guard_async", "proxy_headers"]
