"""The kinds of stories, which seeds in a row take in turn."""

from .calm import draw_calm_story
from .dense import draw_dense_story
from .stories import draw_story

KINDS = {"mixed": draw_story, "dense": draw_dense_story, "calm": draw_calm_story}


def draw_any_story(seed, kind=None, features=None):
    """Return the lines of a seed's story."""
    return KINDS[kind or list(KINDS)[seed % len(KINDS)]](seed, features)
