"""A Java program that a test controls with lines on its standard input and output."""

import queue
import subprocess
import threading

TIMEOUT_S = 300
# A short run is faster without the optimising compiler. The client needs the two packages for checksums and name lookups.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g"]
JAVA += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.util.zip", "sun.net")]


class JavaProgram:
    """Leaving the `with` block kills the program."""

    def __init__(self, classpath: str, *arguments: str) -> None:
        command = [*JAVA, "-cp", classpath, *arguments]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lines: queue.Queue[str | None] = queue.Queue()
        threading.Thread(target=self.collect, daemon=True).start()

    def __enter__(self) -> "JavaProgram":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def collect(self) -> None:
        for line in self.process.stdout or ():
            self.lines.put(line.strip())
        self.lines.put(None)

    def read(self) -> str:
        line = self.lines.get(timeout=TIMEOUT_S)
        assert line is not None, f"the Java program exited with {self.process.wait()}"
        return line

    def ask(self, line: str) -> str:
        print(line, file=self.process.stdin, flush=True)
        return self.read()

    def expect_success(self) -> None:
        status = self.process.wait(TIMEOUT_S)
        assert status == 0, f"the Java program exited with {status}"
