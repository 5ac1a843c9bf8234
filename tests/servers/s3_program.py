"""moto's S3 server, which keeps its data in memory.

python s3_program.py PORT
"""

import io
import sys
import threading

from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import run_simple
from werkzeug.wsgi import get_input_stream


def one_at_a_time(application):
    """Execute requests one at a time, so that a condition and its write are one step.

    Requests are still received concurrently. Otherwise a client that is frozen after connecting would block the server.
    """
    lock = threading.Lock()

    def serve(environment, start_response):
        environment["wsgi.input"] = io.BytesIO(get_input_stream(environment).read())
        with lock:
            return list(application(environment, start_response))

    return serve


if __name__ == "__main__":
    application = one_at_a_time(DomainDispatcherApplication(create_backend_app))
    run_simple("127.0.0.1", int(sys.argv[1]), application, threaded=True)
