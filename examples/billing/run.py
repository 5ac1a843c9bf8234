"""Migrates the database and runs the application until Ctrl-C, in one process. A thread stands in for Stripe.

The node takes clients at 127.0.0.1:7101, and shows its status page at http://127.0.0.1:7201.
"""

import os
import threading
from pathlib import Path

import alembic.config
import uvicorn

import provider

ADDRESS = "127.0.0.1:7400"

if __name__ == "__main__":
    os.chdir(Path(__file__).parent)
    alembic.config.main(["upgrade", "head"])
    host, port = ADDRESS.split(":")
    with provider.listen() as stripe:
        threading.Thread(target=stripe.serve_forever, daemon=True).start()
        uvicorn.run("billing:app", host=host, port=int(port), ws="none")
