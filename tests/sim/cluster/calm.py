"""Draws a calm story: a long series of commands in a small cluster, and no fault of a node.

All exact checks apply throughout, and features reach the states that need many steps.
"""

import random

from .feature import NAMES, load_feature
from .stories import Author

_SHAPES = ((1, 0), (1, 1), (1, 2), (2, 0))
_SUBJECTS = [name for name in NAMES if name not in {"nat", "small", "upgrade"}]
"""The others have nothing to do without faults."""
_COMPANIONS = ("policy", "data", "secret", "crowd", "place", "wiring", "tune", "team")
_STEPS = 60


def draw_calm_story(seed, features=None):
    """Return the lines of a story."""
    rng = random.Random(f"{seed}/calm")
    if features is None:
        subject = _SUBJECTS[seed // 3 % len(_SUBJECTS)]  # Every third seed is calm.
        feature = load_feature(subject)
        features = {subject, rng.choice(feature.likes if feature.is_alone else _COMPANIONS)}
    author = Author(seed, features, _SHAPES, changes_roles=False)
    lines = author.write_opening()
    for _ in range(_STEPS):
        step = author.draw_step()
        if not any(line.startswith("after ") for line in step):
            lines += step
            if seconds := rng.choice((0, 0, 0, 0.1, 1, 3)):
                lines.append(f"wait {seconds}")
    return lines
