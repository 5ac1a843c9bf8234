"""Advice for operators on the errors of an HTTP resource. The advice is shown with the resource's health."""

IF_UNREACHABLE = "check url, DNS and the network; the commands wait and are sent once it is reachable"
IF_UNANSWERED = "check the provider and the network, and raise answer_timeout if the API is merely slow"
_BY_STATUS = {
    (401, 403): (
        "check the credentials (authorization_env or authorization_file, headers_env or headers_file) "
        "and their permissions at the provider"
    ),
    (407,): "check the user and password in forward_proxy_env or forward_proxy_file",
    (404, 405, 410, *range(300, 400)): "check url, and the effect's path and method",
    (429,): "set rate below the provider's limit",
    range(500, 600): "ask the provider; the commands are retried with the same keys, or go in doubt if naked",
}


def remedy_for(status: int) -> str:
    return next((remedy for statuses, remedy in _BY_STATUS.items() if status in statuses), "")
