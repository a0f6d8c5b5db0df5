"""Sets the wall clock of the servers, so that a fixture always has the same age.

Some state expires after a fixed time: deduplication after six hours, half messages after three days, Kafka's offsets after seven.
"""

import subprocess
import time
from pathlib import Path

# Seconds since the epoch. The fixtures depend on these values.
FIRST_RUN = 1_600_000_000
SECOND_RUN = FIRST_RUN + 180
UPGRADE = FIRST_RUN + 360
DUE = FIRST_RUN + 3000  # of delayed messages
RESTART = FIRST_RUN + 7200


def environment(directory: Path, now: int) -> dict[str, str]:
    """Returns the variables with which a process finds the time `now` at this moment. Its clock keeps running.

    The library that they preload also contains `redirect.c`.
    """
    library = directory / "preload.so"
    if not library.exists():
        sources = [Path(__file__).with_name(name) for name in ("clock.c", "redirect.c")]
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, *sources], check=True)
    return {"LD_PRELOAD": str(library), "CLOCK_OFFSET_S": str(now - int(time.time()))}
