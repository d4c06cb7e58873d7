"""The summary of `service explain`."""

from cli.format_explain import summary


def test_slots_without_a_wanted_task_are_counted() -> None:
    """Between two attempts of tasks that never run, none is wanted."""
    service = {"ID": "s", "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}}}
    assert summary(service, [], [], now=0.0).startswith("web: 0 of 2 tasks run")
