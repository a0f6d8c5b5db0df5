"""Lists the subcommands and flags of a binary. Every command here ends in `--help`, so none of them runs."""

import re
import subprocess

from support import TIMEOUT


def help_of(binary, words):
    return subprocess.run([binary, *words, "--help"], capture_output=True, text=True, timeout=TIMEOUT)


def listed(binary, words=()):
    """Yields `geminga SUBCOMMAND...`, with `--switch` or `--flag VALUE` appended for each flag in its help."""
    text, command = help_of(binary, words).stdout, " ".join(["geminga", *words])
    yield command
    for short, long, value in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)( <)?", text, re.MULTILINE):
        if long != "--help":
            yield from (f"{command} {flag}{' VALUE' if value else ''}" for flag in (short, long) if flag)
    for name in re.findall(r"^  (\S+)", text.partition("\nCommands:\n")[2].partition("\n\n")[0], re.MULTILINE):
        if name != "help":
            yield from listed(binary, [*words, name])


def accepted(binary, line):
    """Returns whether the binary parses a line of `listed`. This finds old names that became hidden aliases."""
    done = help_of(binary, line.split()[1:])
    return done.returncode == 0 or "invalid value 'VALUE'" in done.stderr
