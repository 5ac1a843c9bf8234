"""The tests' own database and mock provider. The application reads their addresses when it is imported."""

import os
import tempfile
import threading

import provider

folder = tempfile.TemporaryDirectory()
server = provider.Server(("127.0.0.1", 0), provider.Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
os.environ["STRIPE_URL"] = f"http://127.0.0.1:{server.server_port}"
os.environ["DATABASE_URL"] = os.environ.get("TEST_DATABASE_URL", f"sqlite+aiosqlite:///{folder.name}/test.db")


def pytest_unconfigure():
    server.shutdown()
    server.server_close()
    folder.cleanup()
