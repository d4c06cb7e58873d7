"""The order in which a host registers its sessions again."""

from manager.dispatcher.hosting.rejoins import UNANSWERED_MAX, Rejoins


def test_an_urgent_session_gets_the_next_free_place():
    """Each session is sent once, and one that has ended is not."""
    count = 3 * UNANSWERED_MAX
    rejoins = Rejoins(range(count))
    sent = rejoins.take()
    assert sent == list(range(UNANSWERED_MAX))
    rejoins.hurry(0)
    rejoins.hurry(count - 1)
    rejoins.remove(count - 2)
    assert rejoins.take() == []

    for key in sent:
        rejoins.remove(key)
        sent += rejoins.take()

    assert sent[UNANSWERED_MAX:] == [count - 1, *range(UNANSWERED_MAX, count - 2)]
