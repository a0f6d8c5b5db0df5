"""Checks that replication between two standalone servers keeps up with a rate. Use a `dist` build on an idle machine."""

import argparse
import json
import os
import subprocess
import time

from e2e.replication.sites import World
from e2e.topics.context import expect
from harness.processes import scratch
from harness.rest import Admin


def benchmark(world: World, megabytes: int, seconds: int) -> None:
    """Fails unless the rate is reached, and the backlog is gone within 2 s of the last send."""
    servers = [world.server(name, "") for name in ("east", "west")]
    east, west = (world.site([server.url], Admin(server.http), server.kill) for server in servers)
    for site, other in ((east, west), (west, east)):
        site.admin("PUT", f"clusters/{other.name}", {"brokerServiceUrl": other.url})
    world.join(east, west)
    topic, rate, largest = world.topic(east), megabytes * 1000, 0
    options = f"--url {east.url} --topic {topic} --size 1000 --rate {rate} --messages {rate * seconds} --max-pending 20000"
    begun = time.monotonic()
    with subprocess.Popen([world.binary, "perf", "produce", "--json", *options.split()], stdout=subprocess.PIPE) as load:
        while load.poll() is None:
            largest = max(largest, east.stats(topic)["backlogSize"])
            time.sleep(0.1)
        ended, messages = time.monotonic(), json.loads(load.communicate()[0])["messages"]
    east.await_replicated(topic, west)
    lag, reached = time.monotonic() - ended, messages / 1000 / (ended - begun)
    print(f"      {reached:.1f} MB/s for {seconds} s; largest backlog {largest / 1e6:.1f} MB; caught up after {lag:.2f} s")
    expect(west.stats(topic)["msgInCounter"], east.stats(topic)["msgInCounter"], "messages in the other cluster")
    assert reached >= 0.95 * megabytes and lag < 2, "replication does not keep up"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("rate", type=int, help="MB per second")
    parser.add_argument("--seconds", type=int, default=30)
    args = parser.parse_args()
    with scratch() as directory:
        world = World(args.binary, directory, "benchmark", None)
        with world.stack:
            benchmark(world, args.rate, args.seconds)


if __name__ == "__main__":
    main()
