"""What a traceback shows of an error."""

import pickle
from traceback import format_exception_only

from fencepost import ConfigurationError


def shown(error):
    return "".join(format_exception_only(error)).splitlines()[1:]


def test_a_traceback_shows_the_current_next_step_and_the_text_stays_the_message():
    error = ConfigurationError("the port is taken", next_step="stop the other node")
    assert (str(error), shown(error)) == ("the port is taken", ["stop the other node"])
    error.add_note("while starting")
    error.next_step = "choose another port"
    for each in (error, pickle.loads(pickle.dumps(error))):
        assert (each.next_step, shown(each)) == ("choose another port", ["while starting", "choose another port"])
    assert shown(ConfigurationError("no advice")) == []
