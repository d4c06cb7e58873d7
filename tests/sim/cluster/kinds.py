"""The kinds of stories, which seeds in a row take in turn."""

import random

from .calm import draw_calm_story
from .dense import draw_dense_story
from .stories import draw_story

KINDS = {"mixed": draw_story, "dense": draw_dense_story, "calm": draw_calm_story}
_LOSSY_SHARE = 0.25


def draw_any_story(seed, kind=None, features=None):
    """Return the lines of a seed's story."""
    first, *rest = KINDS[kind or list(KINDS)[seed % len(KINDS)]](seed, features)
    is_lossy = random.Random(f"{seed}/lossy").random() < _LOSSY_SHARE
    return [first, *["lose answers"] * is_lossy, *rest]
