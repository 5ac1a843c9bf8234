"""What the harness runs in a process of its own: `python -P process.py PROGRAM ACTION ARGUMENT...`."""

import asyncio
import importlib.util
import json
import logging
import signal
import sys
from pathlib import Path

from fencepost import Node, NodeSettings


async def serve(program, name, release, apply_on):
    addresses = json.loads(Path("addresses.json").read_text())
    settings = NodeSettings(
        cluster_id="program",
        node_id=name,
        data_dir=name,
        peers={other: each["peer"] for other, each in addresses.items() if other != name},
        bootstrap=False,
        **addresses[name],
    )
    schema = Path("schema.sql").read_text()
    machine = program.machine(f"{name}.db", int(release), schema=schema, apply_on=apply_on)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    async with Node(settings, machine) as node:

        async def stop():
            try:
                if hasattr(program, "query"):
                    await node.read(program.query, timeout_s=60)
            finally:
                await node.close()

        closing = []
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, lambda: closing.append(loop.create_task(stop())))
        await node.stopped()
        await asyncio.gather(*closing)


def main(path, action, *arguments):
    spec = importlib.util.spec_from_file_location("program", path)
    program = sys.modules["program"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(program)
    if action == "create":
        program.create("original.db")
    elif action == "check":
        program.check("export.db", json.loads(Path("answers.json").read_text()))
    else:
        asyncio.run(serve(program, *arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
