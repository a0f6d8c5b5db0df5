#!/usr/bin/env python3
"""Explain, doctor, browsing and redrive on a cluster with two brokers.

operator_tools.py BINARY ETCD [CASE...]
"""

import os
import signal
import sys
import tempfile
import traceback
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import READY, Cluster
from operator_cases import explained, partitioned
from topic_context import CASES, Context, expect, wait_until


class FollowWithBody(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, request, _file, _code, _message, _headers, url):
        return urllib.request.Request(url, request.data, dict(request.header_items()), method=request.get_method())


def causes(c):
    return {finding["cause"] for finding in c.call("GET", "doctor")["findings"]}


def console(c, page):
    with urllib.request.urlopen(f"{c.http}/console/{page}") as response:
        return response.read().decode()


def cluster_state(c, cluster):
    """Runs alone, because it freezes the bookies."""
    topic = c.topic()
    producer = c.producer(topic)
    producer.send(b"first")
    overview = c.call("GET", "overview")
    expect(sorted((it["leader"], "error" in it) for it in overview["brokers"]), [(False, False), (True, False)], "brokers")
    assert not causes(c) & {"broker_unhealthy", "bookie_down", "broker_unreachable"}
    c.unload(topic)
    producer.send(b"in a second ledger")
    ledger, closed = c.call("GET", f"{topic}/ledgers")["ledgers"]
    expect([(len(it["bookies"]), it["closedAt"] is None) for it in (ledger, closed)], [(3, True), (3, False)], "ledgers")
    for page in ["bookies", f"topic?topic={topic}"]:
        assert all(bookie in console(c, page) for bookie in ledger["bookies"]), page
    assert all(broker["id"] in console(c, "brokers") for broker in overview["brokers"])
    assert "Ledgers repaired" in console(c, "bookies") and "Partition 5" in console(c, f"topic?topic={partitioned(c, 'parts')}")
    pids = [cluster.pid(f"bookie-{number}") for number in (1, 2)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        producer.send_async(b"second", lambda *_: None)
        explained(c, topic, "storage_stalled", "Producers wait for storage")
        wait_until(lambda: {"bookie_down", "broker_unhealthy"} <= causes(c), "doctor names the bookies")
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def main(binary, etcd, *names):
    urllib.request.install_opener(urllib.request.build_opener(FollowWithBody))
    with tempfile.TemporaryDirectory() as directory:
        settings = {"GEMINGA_BROKER_SERVICE_MAX_MESSAGE_SIZE": "192 KiB", "GEMINGA_BOOKIE_LEASE_MS": "5000"}
        cluster, contexts = Cluster(binary, f"{directory}/cluster", etcd, settings=settings), []

        def run(name, function):
            try:
                contexts.append(context := Context(url, http, f"public/{name}", Path(directory), None, 0, 0))
                function(context)
            except Exception:
                print(f"FAIL {name}\n{traceback.format_exc()}")
                return False
            return True

        try:
            _, output = cluster.run("up", "--brokers", "2", "--etcd", etcd, "--pulsar-port", "0", "--http-port", "0")
            assert (ready := READY.search(output)), output
            url, http = ready.group(1, 2)
            with ThreadPoolExecutor(4) as pool:
                results = list(pool.map(lambda name: run(name, CASES[name].function), names or CASES))
            results.append(run("cluster", lambda context: cluster_state(context, cluster)))
        finally:
            for context in contexts:
                context.client.shutdown()
            cluster.down()
    print(f"figure: operator tools: {sum(results)} cases passed, {results.count(False)} failed")
    return all(results)


if __name__ == "__main__":
    passed = main(*sys.argv[1:])
    sys.stdout.flush()
    # The client's threads can hang the interpreter's exit while sends are pending.
    os._exit(0 if passed else 1)
