"""A real server process that can be killed and started again on the same ports and data directory."""
import re
import signal
import subprocess
import time

from ports import free_port


class Server:
    """`geminga standalone` on loopback; the first start takes free ports, later ones the same."""

    READY = re.compile(r"^ready: (pulsar://\S+) (http://\S+)(?: \S+://\S+)* data (.+)$")

    def __init__(self, binary, data_dir, config=None, log=None, flags=()):
        self.binary, self.data_dir, self.config, self.flags = binary, data_dir, config, flags
        self.ports = free_port(), free_port()
        self.log = open(log or f"{data_dir}.log", "ab")
        self.process, self.starts = None, []

    def start(self, limit=30.0):
        command = [self.binary, "standalone", "--data-dir", self.data_dir, "--pulsar-port", str(self.ports[0]),
                   "--http-port", str(self.ports[1]), *self.flags]
        if self.config:
            command += ["--config", self.config]
        begun = time.monotonic()
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self.log, text=True)
        # The line is the first thing on standard output, or the process ends and the read with it.
        line = self.process.stdout.readline().strip()
        ready = self.READY.match(line)
        seconds = time.monotonic() - begun
        if not ready or seconds > limit:
            with open(self.log.name, errors="replace") as log:
                tail = log.read()[-2000:]
            raise RuntimeError(f"no ready line within {limit} s: {line!r}, exit {self.process.poll()}, log {self.log.name}:\n{tail}")
        self.url, self.http = ready.group(1), ready.group(2)
        self.starts.append(seconds)
        return self

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.process.stdout.close()

    def stop(self, limit=10.0):
        """SIGTERM; answers how long it took."""
        begun = time.monotonic()
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(limit)
        except subprocess.TimeoutExpired:
            self.kill()
            raise
        self.process.stdout.close()
        return time.monotonic() - begun
