"""When the transport reports a peer's process as dead."""

from ..peer_world import SocketCluster, until


async def test_refused_dial_marks_a_peer_dead_only_after_its_own_connection_has_closed():
    async with SocketCluster(2) as cluster:
        await cluster.connected()
        transport, down = cluster.transports["n1"], cluster.handlers["n1"].down_peers
        await until(lambda: "n2" in transport._arrived, "the connection of n2")
        await cluster.proxies.pop(("n1", "n2")).__aexit__()
        await until(lambda: "refused" in transport.links()["n2"].last_error, "a refused dial")
        assert down == []
        await cluster.transports["n2"].close()
        await cluster.until(lambda: down, "the report")
        assert set(down) == {"n2"}
