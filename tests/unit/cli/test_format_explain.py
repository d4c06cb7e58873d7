"""The summary of `service explain`."""

from cli.formats.explain import summary


def test_slots_without_a_wanted_task_are_counted() -> None:
    """Between two attempts of tasks that never run, none is wanted."""
    service = {"ID": "s", "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}}}
    assert summary(service, [], [], now=0.0).startswith("web: 0 of 2 tasks run")


def test_the_tasks_of_a_job_are_wanted_until_they_have_completed() -> None:
    """All of them have the desired state Complete."""
    service = {"ID": "s", "Spec": {"Name": "job", "Mode": {"GlobalJob": {}}}}
    tasks = [
        {"DesiredState": "complete", "Status": {"State": state}}
        for state in ("running", "complete")
    ]
    assert summary(service, tasks, [], now=0.0).startswith("job: 1 of 1 tasks run")
