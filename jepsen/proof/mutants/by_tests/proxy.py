"""Faults in the fencing proxy and in the HTTP server that it uses."""

from __future__ import annotations

from .....resources.common.http_connection import _Response
from .....resources.common.http_request import Request
from .....resources.http.adapter import HttpResource
from .....resources.http.proxied import ProxyLink
from .....runtime.proxy.forwarding import FencedProxy
from .....runtime.proxy.store import ProxyStore
from .....transport.http.connection import HttpConnection
from .....transport.http.messages import HttpAnswer
from ..mutant import caught_by_tests

_mutant = caught_by_tests("resource", "tests")

MUTANTS = (
    _mutant(
        "request headers are encoded as UTF-8",
        Request.encoded,
        '.encode("latin-1")',
        ".encode()",
        "runtime/proxy/test_forwarding.py::test_non_ascii_header_bytes_are_forwarded_unchanged_in_both_directions",
    ),
    _mutant(
        "response headers are decoded as UTF-8",
        _Response.on_header,
        '.strip().decode("latin-1")',
        ".strip().decode()",
        "runtime/proxy/test_forwarding.py::test_non_ascii_header_bytes_are_forwarded_unchanged_in_both_directions",
    ),
    _mutant(
        "the content encoding is dropped from a response",
        FencedProxy._stored,
        "dropped = _DROPPED_FROM_ANSWERS | named",
        "dropped = _DROPPED_FROM_ANSWERS | named | {'content-encoding'}",
        "runtime/proxy/test_forwarding.py::test_non_ascii_header_bytes_are_forwarded_unchanged_in_both_directions",
    ),
    _mutant(
        "only the first Connection header is read",
        FencedProxy._send,
        '",".join(lines)',
        "lines[0]",
        "runtime/proxy/test_forwarding.py::test_connection_header_cannot_remove_the_token_or_idempotency_key",
    ),
    _mutant(
        "a Connection header removes the token",
        FencedProxy._send,
        " - _KEPT",
        "",
        "runtime/proxy/test_forwarding.py::test_connection_header_cannot_remove_the_token_or_idempotency_key",
    ),
    _mutant(
        "a client's own fencepost headers are forwarded",
        FencedProxy._send,
        ' or name.startswith("x-fencepost-")',
        "",
        "runtime/proxy/test_forwarding.py::test_connection_header_cannot_remove_the_token_or_idempotency_key",
    ),
    _mutant(
        "a path with dot segments is forwarded",
        FencedProxy.__call__,
        'if not {".", ".."}',
        'if 0 and not {".", ".."}',
        "runtime/proxy/test_forwarding.py::test_path_cannot_escape_upstream_prefix",
    ),
    _mutant(
        "a failure of the fence file is not handled",
        FencedProxy.__call__,
        "except sqlite3.Error as error:",
        "except ZeroDivisionError as error:",
        "runtime/proxy/test_forwarding.py::test_fence_file_failure_is_reported_and_nothing_is_sent",
    ),
    _mutant(
        "a failure to count a refusal is not handled",
        FencedProxy.__call__,
        "contextlib.suppress(sqlite3.Error)",
        "contextlib.suppress(ZeroDivisionError)",
        "runtime/proxy/test_forwarding.py::test_a_stale_leader_is_refused_even_if_the_refusal_cannot_be_counted",
    ),
    _mutant(
        "a response to HEAD gets a content length",
        HttpAnswer.raw_headers,
        'method != "HEAD"',
        "True",
        "runtime/proxy/test_forwarding.py::test_the_proxy_adds_no_content_length_to_a_head_response",
    ),
    _mutant(
        "the status scans the stored responses",
        ProxyStore.status,
        "WHERE state <> 'answered' ",
        "",
        "runtime/proxy/test_forwarding.py::test_status_does_not_scan_stored_responses",
    ),
    _mutant(
        "stored responses are not counted",
        ProxyStore.answered,
        "SET answered = answered + 1",
        "SET answered = 0",
        "runtime/proxy/test_forwarding.py::test_status_does_not_scan_stored_responses",
    ),
    _mutant(
        "a change of mode does not pass the fence",
        HttpResource.set_mode,
        "self._pass_fence(token, holder)",
        "pass",
        "runtime/proxy/test_resource.py::test_resource_reports_proxy_mode_and_where_to_change_it",
    ),
    _mutant(
        "a change of mode is not checked",
        HttpResource.set_mode,
        "if check_step(",
        "if None and check_step(",
        "runtime/proxy/test_resource.py::test_resource_reports_proxy_mode_and_where_to_change_it",
    ),
    _mutant(
        "the mode that a proxy reports is not recorded",
        ProxyLink._request,
        "self.seen = _report(fields)",
        "pass",
        "runtime/proxy/test_resource.py::test_resource_reports_proxy_mode_and_where_to_change_it",
    ),
    _mutant(
        "the mode is read with POST",
        ProxyLink.mode,
        'self._request("GET"',
        'self._request("POST"',
        "runtime/proxy/test_resource.py::test_resource_reports_proxy_mode_and_where_to_change_it",
    ),
    _mutant(
        "the rest of a rejected request is not read",
        HttpConnection._reject,
        "self._receiving = True",
        "pass",
        "transport/http/test_port.py::test_oversized_request_gets_error_while_still_sending",
    ),
    _mutant(
        "an empty response gets a content length",
        HttpAnswer.raw_headers,
        "self.status not in (204, 304)",
        "True",
        "transport/http/test_port.py::test_empty_response_has_no_length_and_headers_are_sanitised",
    ),
)
