"""A task's status follows the routed ports on which it listens."""

from proto.ids import TaskID
from proto.services.oldmessages import parse_closed_ports
from worker.task.events import Found, PortsChecked, Prepared, PrepareDone, Started, Unassigned
from worker.task.machine import TaskMachine

T = TaskID("t1")


def test_closed_ports_are_reported_until_the_task_is_stopped(assigned):
    """A program that shuts down closes its ports, which is no fault."""
    machine = TaskMachine(assigned())
    for event in (Found(T), PrepareDone(T, Prepared(address="172.18.0.2")), Started(T, 4, (80,))):
        machine.handle(event, 0)
    assert machine.listening == (4, (80,))
    for ports in ((), (80, 81), ()):
        (report,) = machine.handle(PortsChecked(T, ports), 1)
        assert parse_closed_ports(report.status.message) == set(ports)
        assert report.status.closed_ports == tuple(ports)
    machine.handle(Unassigned(T), 2)
    assert machine.listening is None
    assert machine.handle(PortsChecked(T, (80,)), 3) == []
