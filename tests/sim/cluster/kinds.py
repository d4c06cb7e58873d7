"""The kinds of stories, which seeds in a row take in turn."""

import random

from .calm import draw_calm_story
from .dense import draw_dense_story
from .stories import draw_story

KINDS = {"mixed": draw_story, "dense": draw_dense_story, "calm": draw_calm_story}
_LOSSY_SHARE = 0.25
_SMALL_SHARE = 0.15


def draw_any_story(seed, kind=None, features=None):
    """Return the lines of a seed's story."""
    first, *rest = KINDS[kind or list(KINDS)[seed % len(KINDS)]](seed, features)
    rng = random.Random(f"{seed}/extras")
    if rng.random() < _LOSSY_SHARE:
        rest.insert(0, "lose answers")
    if rng.random() < _SMALL_SHARE and "small" not in first.split():
        first += " small"
    return [first, *rest]
