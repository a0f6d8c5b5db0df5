"""Starts etcd, bookies, brokers and standalone servers as child processes, on free ports of the loopback."""

import os
import subprocess

from support import TIMEOUT, free_port, request, wait_for

STORE = 'journal_file_size = "1 MiB"\ndisk_reserve = "1 MiB"\ndisk_enough = "64 MiB"\n'
SERVICE = 'max_message_size = "192 KiB"\ncursor_write_ms = 20\n'
SETTINGS = f"""\
[standalone.bookie]
{STORE}
[standalone.broker]
{SERVICE}
[bookie]
max_message_size = "192 KiB"
[bookie.store]
{STORE}
[broker.service]
{SERVICE}
"""
BOOKIES = ["bookie-0", "bookie-1", "bookie-2"]


class Processes:
    """The processes of one directory. Leaving the `with` block kills those that still run."""

    def __init__(self, binary, directory, bucket=None):
        self.binary, self.directory = os.path.abspath(binary), directory
        self.bucket = bucket or directory / "bucket"
        self.running = {}
        self.etcd = self.pulsar = self.http = None
        self.config = directory / "geminga.toml"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.running)

    def spawn(self, name, *command, environment=None):
        with open(self.directory / f"{name}.out", "w") as out, open(self.directory / f"{name}.log", "a") as log:
            self.running[name] = subprocess.Popen(
                command, cwd=self.directory, stdout=out, stderr=log, env={**os.environ, **(environment or {})}
            )

    def assert_running(self, name):
        status = self.running[name].poll()
        assert status is None, f"{name} exited with {status}: {(self.directory / f'{name}.log').read_text()[-2000:]}"

    def ready_line(self, name):
        def first_line():
            self.assert_running(name)
            line, newline, _ = (self.directory / f"{name}.out").read_text().partition("\n")
            return newline and line

        return wait_for(f"the ready line of {name}", first_line)

    def start_etcd(self, binary):
        self.etcd, peer = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
        flags = f"--name etcd --data-dir etcd --listen-client-urls {self.etcd} --advertise-client-urls {self.etcd}"
        flags += f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster etcd={peer}"
        self.spawn("etcd", os.path.abspath(binary), *flags.split())

        def answers():
            self.assert_running("etcd")
            try:
                return request(self.etcd, "POST", "/v3/kv/range", '{"key": "AA=="}')[0] == 200
            except ConnectionError:
                return False

        wait_for("etcd", answers)

    def start_server(self, role, *flags, environment=None):
        """Starts a standalone server or a broker, and returns its ready line."""
        ports = ["--pulsar-port", "0", "--http-port", "0"]
        self.spawn(role, self.binary, role, "--config", self.config, *ports, *flags, environment=environment)
        line = self.ready_line(role)
        self.pulsar, self.http = line.split()[1:3]
        return line

    def start(self, kind):
        """Starts the Geminga processes of a fixture. A cluster needs `start_etcd` first."""
        bucket = f'[standalone.offload]\nurl = "file://{self.bucket}"\ndeletion_lag_s = 0\n'
        self.config.write_text(SETTINGS + (bucket if kind == "offload" else ""))
        if kind != "cluster":
            self.start_server("standalone", "--data-dir", "data")
            return
        cluster = ["--cluster", "upgrade", "--metadata", f"etcd:{self.etcd}"]
        for name in BOOKIES:
            self.spawn(
                name, self.binary, "bookie", "--config", self.config, "--id", name, "--data-dir", name, "--port", "0", *cluster
            )
        # The broker starts last: until a bookie is ready, etcd holds the port of its previous run.
        for name in BOOKIES:
            self.ready_line(name)
        self.start_server("broker", *cluster)

    def servers(self):
        """Returns the names of the running Geminga processes, the broker first."""
        return [name for name in reversed(self.running) if name != "etcd"]

    def stop(self):
        """Stops the Geminga processes with SIGTERM. etcd keeps running."""
        for name in self.servers():
            self.running[name].terminate()
            status = self.running[name].wait(TIMEOUT)
            assert status == 0, f"{name} exited with {status} after SIGTERM"
            del self.running[name]

    def kill(self, *names):
        for name in names:
            self.running[name].kill()
        for name in names:
            self.running.pop(name).wait()
