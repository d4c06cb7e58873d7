"""When a task that is not wanted any more may be stopped."""

from manager.dispatcher.draining import DrainingTasks, LateNodes

TASK = ("t1", "n1")


def test_a_task_waits_for_all_that_lead_to_it():
    """Each has to follow the networks without the task, or to be gone."""
    drains = DrainingTasks()
    assert drains.begin({"t1": "n1"}, {"n2", "n3", "n4"}, version=7, until=5.0) == []
    assert drains.applied("n2", 6) == []
    assert drains.applied("n2", 7) == []
    assert drains.lost("n3") == []
    assert "t1" in drains
    assert drains.applied("n4", 9) == [TASK]
    assert "t1" not in drains
    assert drains.next_expiry() is None


def test_nobody_is_waited_for_without_end():
    """A node that says nothing holds a task up for as long as its service allows, and is named."""
    drains = DrainingTasks()
    drains.begin({"t1": "n1"}, {"n2", "n4", "n3"}, version=7, until=6.0)
    drains.begin({"t2": "n1"}, {"n2"}, version=7, until=9.0)
    drains.applied("n4", 7)
    assert drains.next_expiry() == 6.0
    assert drains.expired(5.0) == ([], [])
    assert drains.expired(6.0) == ([TASK], [LateNodes("t1", ("n2", "n3"))])
    assert drains.next_expiry() == 9.0


def test_a_task_that_nobody_leads_to_need_not_wait():
    """Its own node takes the change of networks before that of the task."""
    drains = DrainingTasks()
    assert drains.begin({"t1": "n1"}, {"n1"}, version=7, until=5.0) == [TASK]
    assert "t1" not in drains


def test_tasks_that_stop_together_each_wait_for_the_other_nodes():
    """The last node that has not answered holds up all tasks but its own."""
    drains = DrainingTasks()
    drains.begin({"t1": "n1", "t2": "n2"}, {"n1", "n2"}, version=7, until=5.0)
    assert drains.applied("n2", 7) == [TASK]
    assert drains.expired(5.0) == ([("t2", "n2")], [LateNodes("t2", ("n1",))])
