"""One service address for a cluster whose brokers come and go, like a floating IP address.

A list of brokers in the service URL would not do: a broker on the loopback tells clients to reach its own topics through the
service URL, and release 0.1 does not relay a connection that then arrives at another broker.
"""

import asyncio
import contextlib
import threading

from harness.cluster import Cluster


class ServiceAddress:
    """Forwards all connections to one broker, and changes to the next broker when that one refuses a connection."""

    def __init__(self, nodes: Cluster) -> None:
        self.nodes = nodes
        self.broker = nodes.names("broker")[0]
        self.clients: set[asyncio.StreamWriter] = set()
        self.loop = asyncio.new_event_loop()
        self.server = self.loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", 0))
        self.url = f"pulsar://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def avoid(self, broker: str) -> None:
        """Moves the address away from a broker, as a failed health check would."""
        self.loop.call_soon_threadsafe(self.leave, broker)

    def leave(self, broker: str) -> None:
        others = [name for name in self.nodes.names("broker") if name != broker]
        if broker == self.broker and others:
            self.broker = others[0]
            for client in self.clients:
                client.close()

    async def serve(self, client_reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        name = self.broker
        self.clients.add(client)
        try:
            broker_reader, broker = await asyncio.open_connection("127.0.0.1", self.nodes.ports[name, "pulsar"])
            await asyncio.gather(copy(client_reader, broker), copy(broker_reader, client))
        except ConnectionError:
            self.leave(name)
        finally:
            self.clients.remove(client)
            client.close()


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
