"""Measures a CLI call, the topic list with 10 000 topics, and the memory and writes of an idle server.

tests/py benchmarks.operator_tools BINARY
"""

import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.server import Server

TOPICS = 10_000
IDLE_S = 30
ALL_PORTS = [f"--{name}-port=0" for name in ("kafka", "mqtt", "amqp", "nsq", "nsq-http", "rocketmq")]


def process_figure(server, file, name):
    lines = Path(f"/proc/{server.process.pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name))


def fetch(server, path, method="GET"):
    with urllib.request.urlopen(urllib.request.Request(server.http + path, method=method)) as response:
        return response.read()


def report_time(what, action):
    times = []
    for _ in range(21):
        begun = time.perf_counter()
        action()
        times.append(1000 * (time.perf_counter() - begun))
    print(f"{what}: median {statistics.median(times):.1f} ms, slowest {max(times):.1f} ms")


def main(binary):
    def admin(*words):
        return subprocess.run([binary, "admin", *words, "--http", server.http], check=True, capture_output=True).stdout

    with tempfile.TemporaryDirectory() as directory:
        server = Server(binary, f"{directory}/data", flags=ALL_PORTS).start()
        try:
            report_time("tenants list", lambda: admin("tenants", "list"))
            for path in ["/console/topics", "/console/live.json", "/metrics/"]:
                fetch(server, path)
            time.sleep(5)
            before = process_figure(server, "io", "write_bytes")
            time.sleep(IDLE_S)
            written = process_figure(server, "io", "write_bytes") - before
            print(f"idle: {process_figure(server, 'status', 'VmRSS') * 1024 / 1e6:.1f} MB, {written} bytes written")
            with ThreadPoolExecutor(32) as pool:
                paths = (f"/admin/v2/persistent/public/default/topic-{number}" for number in range(TOPICS))
                list(pool.map(lambda path: fetch(server, path, "PUT"), paths))
            assert admin("topics", "list", "public/default").count(b"topic-") == TOPICS
            report_time("topics list, all loaded", lambda: admin("topics", "list", "public/default"))
            report_time("a page of the console's list", lambda: fetch(server, "/console/topics?offset=5000"))
        finally:
            server.kill()


if __name__ == "__main__":
    main(sys.argv[1])
