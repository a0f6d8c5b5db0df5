"""Lists the subcommands, flags and defaults of a binary, from `--help` and `config print`. No other command runs."""

import re
import subprocess
from functools import cache

from harness import tools
from harness.waiting import TIMEOUT_S

FLAG = r"^ {2,6}(?:(-\w), )?(--[\w-]+)( <)?"
# A default that clap prints, or a literal one in the description. Defaults in prose may be reworded.
DEFAULT = r"\[default: ([^]]*)\]|Default:? (?:`([^`]+)`|(off|\d+(?:\.\d+)*|\w+/\w+)\b)"


def help_of(binary, words):
    return subprocess.run([binary, *words, "--help"], capture_output=True, text=True, timeout=TIMEOUT_S)


@cache
def help_pages(binary, *words):
    """Returns the help of a command and of all its subcommands, by `geminga SUBCOMMAND...`."""
    text = help_of(binary, words).stdout
    pages = {" ".join(["geminga", *words]): text}
    for name in re.findall(r"^  (\S+)", text.partition("\nCommands:\n")[2].partition("\n\n")[0], re.MULTILINE):
        if name != "help":
            pages |= help_pages(binary, *words, name)
    return pages


def listed(binary):
    """Yields each command, alone and with `--switch` or `--flag VALUE` appended for each of its flags."""
    for command, text in help_pages(binary).items():
        yield command
        for short, long, value in re.findall(FLAG, text, re.MULTILINE):
            if long != "--help":
                yield from (f"{command} {flag}{' VALUE' if value else ''}" for flag in (short, long) if flag)


def accepted(binary, line):
    """Returns whether the binary parses a line of `listed`. This finds old names that became hidden aliases."""
    done = help_of(binary, line.split()[1:])
    return done.returncode == 0 or "invalid value 'VALUE'" in done.stderr


def facts(description):
    """Yields the default, the possible values and the environment variables in the help of one argument."""
    text = " ".join(description.split())
    yield from (f"default {''.join(groups)}" for groups in re.findall(DEFAULT, text))
    for values in re.findall(r"\[possible values: ([^]]*)\]", text):
        yield from (f"value {value}" for value in values.split(", "))
    yield from (f"value {value}" for value in re.findall(r"^ +- ([\w-]+)", description, re.MULTILINE))
    yield from (f"variable {name}" for name in re.findall(r"variable `(\w+)`", text))


def arguments(binary):
    """Yields `COMMAND ARGUMENT FACT` for the position of each positional argument, and for the `facts` of every argument."""
    for command, text in help_pages(binary).items():
        parts = re.split(r"^ {2,6}(?:-\w, )?(--[\w-]+|[<\[][A-Z]\S*)", text, flags=re.MULTILINE)
        positional = [name for name in parts[1::2] if not name.startswith("--")]
        for number, name in enumerate(positional, 1):
            # An optional argument accepts every call that a required one does.
            spellings = dict.fromkeys([name, name.replace("[", "<").replace("]", ">")])
            yield from (f"{command} {spelling} position {number}" for spelling in spellings)
        for name, description in zip(parts[1::2], parts[2::2], strict=True):
            yield from (f"{command} {name} {fact}" for fact in facts(description))


def defaults(binary):
    """Yields `KEY = DEFAULT` for each configuration key."""
    table = ""
    for line in tools.output(binary, "config", "print").splitlines():
        if line.startswith("["):
            table = line.strip("[]")
        elif line and not line.startswith("#"):
            yield f"{table}.{line}"
