"""Lets only the proxy's own callers through, because it adds the API's key to whatever it forwards."""

import hmac

lazy from starlette.types import ASGIApp, Receive, Scope, Send

from ...base.errors import FencepostError
from ...base.principal import Unauthenticated
from ...resources.http.proxied import SECRET_HEADER
from ...transport.http.browsers import require_own_host, require_same_origin
from ...transport.http.messages import CONNECTION, problem_of
from ..process.accepted_secrets import AcceptedSecrets
from .settings import ProxySettings

_HEADER = SECRET_HEADER.lower().encode()


def guarded(app: ASGIApp, settings: ProxySettings, secrets: AcceptedSecrets) -> ASGIApp:
    def admit(scope: Scope) -> None:
        headers = dict(scope["headers"])
        if accepted := secrets.current():
            given = headers.get(_HEADER, b"").strip()
            if not any(hmac.compare_digest(each.encode(errors="surrogateescape"), given) for each in accepted):
                raise Unauthenticated(f"the proxy needs its secret in {SECRET_HEADER}")
        elif refusal := scope[CONNECTION].refusal:
            raise refusal.with_traceback(None)
        elif not settings.insecure:
            require_same_origin(headers)
            require_own_host(headers, settings.listen)

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        try:
            admit(scope)
        except FencepostError as error:
            # Answer 401 as any API would, so that the caller's commands wait for the right secret and do not fail.
            await problem_of(error, 401)(scope, receive, send)
        else:
            await app({**scope, "headers": [each for each in scope["headers"] if each[0] != _HEADER]}, receive, send)

    return serve
