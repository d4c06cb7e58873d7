"""Shortens a failing story."""


def shrink_story(story, still_fails):
    """Remove ever smaller runs of lines while the story fails. Its first line stays."""
    size = len(story) // 2
    while size:
        end = len(story)
        while end > 1:
            start = max(1, end - size)
            if still_fails(shorter := story[:start] + story[end:]):
                story = shorter
            end = start
        size //= 2
    return story
