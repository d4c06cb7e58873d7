"""Jobs: tasks that run until they have completed, through the stock client."""

from contextlib import closing

import docker
import pytest


@pytest.fixture(scope="module")
def cluster(shared_lab):
    """A manager and two workers that have the image."""
    return shared_lab


def create(cluster, name, mode, *options, command=("sleep", "0.3")):
    """Run a job, and wait for its end as the client does."""
    done = cluster.docker(
        *("m1", "service", "create", "--name", name, "--mode", mode, *options, "bb:1", *command)
    )
    assert "job complete" in done.stdout


def tasks(cluster, name):
    """Return the states of a job's tasks, with the nodes, newest run first."""
    said = cluster.docker(
        *("m1", "service", "ps", "--format", "{{.Name}} {{.CurrentState}}"),
        *("--filter", f"name={name}", name),
    ).stdout
    return [line.split()[:2] for line in said.splitlines()]


def replicas(cluster, name):
    """Return what `service ls` says of a job."""
    filters = ("--filter", f"name={name}", "--format", "{{.Replicas}}")
    return cluster.docker("m1", "service", "ls", *filters).stdout.strip()


@pytest.mark.capability("jobs")
def test_a_job_completes_as_often_as_asked(cluster):
    """A few at a time; and again when it is updated."""
    create(cluster, "five", "replicated-job", "--replicas", "5", "--max-concurrent", "2")
    assert replicas(cluster, "five") == "0/2 (5/5 completed)"
    assert [state for _, state in tasks(cluster, "five")] == ["Complete"] * 5
    listing = ("service", "ps", "--filter", "desired-state=complete", "--format")
    assert cluster.docker("m1", *listing, "{{.DesiredState}}", "five").stdout == "Complete\n" * 5
    cluster.docker("m1", "service", "update", "--force", "five")
    assert replicas(cluster, "five") == "0/2 (5/5 completed)"
    assert [state for _, state in tasks(cluster, "five")] == ["Complete"] * 10


def test_a_job_runs_once_on_each_node(cluster):
    """With a name for each."""
    create(cluster, "all", "global-job")
    assert len(tasks(cluster, "all")) == 3
    assert replicas(cluster, "all") == "0/0 (3/3 completed)"


def test_a_failure_is_repeated_until_it_succeeds(cluster, eventually):
    """As the restart policy says; without one the job stays incomplete."""
    options = ("--restart-delay", "100ms", "--mount", "type=volume,source=count,target=/c")
    command = ("sh", "-c", "echo x >> /c/runs; test $(wc -l < /c/runs) -ge 3")
    where = ("--constraint", "node.hostname==w1")
    create(cluster, "third", "replicated-job", *options, *where, command=command)
    states = sorted(state for _, state in tasks(cluster, "third"))
    assert states == ["Complete", "Failed", "Failed"]
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", "never", "--mode", "replicated-job"),
        *("--restart-condition", "none", "bb:1", "false"),
    )
    eventually(lambda: [state for _, state in tasks(cluster, "never")] == ["Failed"])
    assert replicas(cluster, "never") == "0/1 (0/1 completed)"


def test_names_lead_to_the_tasks_that_have_them(cluster):
    """In `service ps` and for `inspect` alike."""
    create(cluster, "named", "replicated-job", "--replicas", "2")
    said = cluster.docker(
        *("m1", "service", "ps", "--no-trunc", "--format", "{{.ID}} {{.Name}}", "named")
    ).stdout
    named = dict(line.split()[::-1] for line in said.splitlines())
    assert sorted(named) == ["named.1", "named.2"]
    for name, task_id in named.items():
        found = cluster.docker("m1", "inspect", "--type", "task", "-f", "{{.ID}}", name)
        assert found.stdout.strip() == task_id


@pytest.mark.capability("cron jobs")
def test_a_job_runs_when_its_schedule_says_so(cluster, eventually):
    """Not before; an operator may let it run now."""
    options = ("--label", "swarm.job.schedule=0 0 29 2 *", "--mode", "replicated-job", "-d")
    cluster.docker("m1", "service", "create", "--name", "nightly", *options, "bb:1", "true")

    def job():
        return cluster.api("m1", "GET", "/services/nightly")["JobStatus"]

    eventually(lambda: "-02-29T00:00:00Z" in job().get("NextExecution", ""))
    assert (job()["Runs"], tasks(cluster, "nightly")) == ([], [])
    assert replicas(cluster, "nightly") == "0/1 (0/1 completed)"
    cluster.docker("m1", "service", "update", "-d", "--force", "nightly")
    eventually(lambda: [run["Outcome"] for run in job()["Runs"]] == ["complete"])
    assert [state for _, state in tasks(cluster, "nightly")] == ["Complete"]


def test_a_job_of_docker_py_completes(cluster, eventually):
    """It names the numbers of a job in its own way."""
    with closing(docker.DockerClient(f"unix://{cluster.host('m1').socket}")) as client:
        mode = docker.types.ServiceMode("replicated-job", replicas=3, concurrency=2)
        job = client.services.create("bb:1", "true", name="py", mode=mode)
        eventually(
            lambda: [task["Status"]["State"] for task in job.tasks()] == ["complete"] * 3,
            what="three tasks have completed",
        )
        job.remove()
