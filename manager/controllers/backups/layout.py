"""The names in a target. Second copies ensure that no single lost file prevents a restore.

spare-records/DIRECTORY.NUMBER    the same as in records
states/SNAPSHOT                   the encrypted state of a cluster's backup, without the images
logs/DIRECTORY/NAME               the log of a set's database; see `worker/backups/logfiles.py`
reserve/NUMBER                    space that is given up when the target is full
"""

from __future__ import annotations

import re

SPARE_RECORDS, STATES = "spare-records", "states"
RESERVE, LOGS = "reserve", "logs"
SUCCESSOR = "="
"""Follows the first directory of a set in the names of later ones; no volume's name has it."""

_DIRECTORY, _FILE = r"[A-Za-z0-9][\w.=-]*", r"[0-9a-f]{64}"
_FOLDER = re.compile(rf"(repositories|records|{SPARE_RECORDS}|{STATES}|{RESERVE}|{LOGS})/")
_OWN = re.compile(
    rf"""repositories/{_DIRECTORY}/(
        |config
        |(index|keys|locks|snapshots)/({_FILE})?
        |data/([0-9a-f]{{2}}/({_FILE})?)?
    )
    |(records|{SPARE_RECORDS})/{_DIRECTORY}\.[0-9]+
    |{STATES}/{_FILE}
    |{RESERVE}/[0-9]+
    |{LOGS}/{_DIRECTORY}/([a-z0-9]+(\.[0-9a-f]+)+)?
    |[a-z-]+/""",
    re.VERBOSE | re.ASCII,
)


def find_first_directory(directory: str) -> str:
    """Return the directory that a set had before its repository was ever replaced."""
    return directory.partition(SUCCESSOR)[0]


def is_foreign(path: str) -> bool:
    """Tell whether another program has put something into our folders, as a NAS does `@eaDir`.

    The path of a directory ends with a slash.
    """
    return _FOLDER.match(path) is not None and _OWN.fullmatch(path) is None
