"""A node's reserves, on directories that stand for cgroups; tests/long/vm has a real kernel."""

import shutil
import signal
import subprocess

import msgspec
import pytest

from node.host.limits import can_reserve_resources
from node.reserves import gaps, policy, settings
from node.reserves.oom import OomGuard
from node.reserves.policy import ContainerMemory, NodeMemory
from proto.objects import Mount
from worker.images.api import ImageConfig
from worker.options.mounts import VolumePath, container_mount, planned_of
from worker.runtime.api import ContainerConfig, ContainerLimits
from worker.runtime.directory import ContainerDirectory, ProcessRecord
from worker.runtime.linux import daemon_cgroup, procfs

MIB = 1 << 20


def write_files(directory, texts):
    """Create files with their directories."""
    for name, text in texts.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(f"{text}\n")


def node(available=10, held=900):
    """Return a machine with 1,000 MiB."""
    return NodeMemory(
        total_bytes=1000 * MIB, available_bytes=available * MIB, held_bytes=held * MIB
    )


def container(name, held, **more):
    """Return a container that holds so many MiB."""
    return ContainerMemory(id=name, held_bytes=held * MIB, **more)


@pytest.mark.parametrize(
    ("first", "second", "marked", "killed"),
    [
        (container("a", 500), container("b", 300), "a", "a"),
        (container("a", 500, reserved_bytes=400 * MIB), container("b", 300), "b", "b"),
        (container("a", 500, oom_score=-1000), container("b", 300), "b", "b"),
        (container("a", 700), container("b", 100, oom_score=900), "a", "b"),
        (container("a", 100), container("b", 100), None, None),
    ],
    ids=["largest", "reserved", "exempt", "preview", "host"],
)
def test_culprit(first, second, marked, killed):
    """No container is blamed for a program of the host."""
    found = [
        policy.find_culprit(node(), [first, second], prefers_expendable=p) for p in (False, True)
    ]
    assert [culprit and culprit.id for culprit in found] == [marked, killed]


def database(held, **more):
    """Return a container with a volume."""
    return container("db", held, has_volume=True, **more)


@pytest.mark.parametrize(
    ("before", "now", "killed"),
    [
        ([database(600)], [database(600), container("new", 100)], "new"),
        ([database(600), container("a", 99)], [database(600), container("a", 99)], "a"),
        ([database(300), container("a", 99)], [database(600), container("a", 99)], "db"),
        ([database(550), container("a", 99)], [database(600), container("again", 99)], "db"),
        ([database(600)], [database(600, reserved_bytes=600 * MIB), container("new", 99)], "new"),
        ([database(600)], [database(600), container("new", 100, oom_score=-500)], "db"),
        ([database(600)], [database(600), container("new", 5)], "db"),
        ([database(600)], [database(600, oom_score=900), container("new", 100)], "db"),
        ([database(200)], [database(200), container("new", 100)], None),
    ],
    ids=[
        *("arrival", "steady", "grows", "leaks-beside-restarts", "reserved"),
        *("exempt", "tiny", "preview", "host"),
    ],
)
def test_task_with_a_volume_is_killed_last_unless_it_grows(before, now, killed):
    """The database is the largest container in each case."""
    grower = policy.find_grower(node(), now, [before])
    culprit = policy.find_culprit(node(), now, prefers_expendable=True, grower=grower)
    assert (culprit and culprit.id) == killed


@pytest.mark.parametrize(("limit", "is_marked"), [(105, False), (200, True)])
def test_container_with_a_limit_is_marked_to_spare_a_volume(limit, is_marked):
    """But not if it would reach its own limit first, where the mark would kill all of it."""
    web = container("web", 100, has_limit=True, limit_bytes=limit * MIB)
    assert policy.needs_mark(node(), [database(600), web], web, None) == is_marked
    assert not policy.needs_mark(node(), [container("other", 600), web], web, None)


def test_score_outweighs_a_larger_container():
    """A process that the kernel would choose anyway needs none."""
    large, small = both = [container("a", 500), container("b", 300)]
    assert policy.compute_oom_score(node(), both, small, 10 * MIB) == 590
    assert policy.compute_oom_score(node(), both, large, 500 * MIB) == 0


def test_reserve_follows_the_use_and_keeps_an_operators_value(tmp_path):
    """It never exceeds a quarter of the machine."""
    files = {"cpu.weight": 50, "io.weight": "default 100", "memory.min": 0}
    write_files(tmp_path, {**files, "memory.current": 900 * MIB})
    for held, reserve, cache in ((50, 114, 64), (400, 250, 0), (20, 84, 64)):
        write_files(tmp_path, {"memory.stat": f"anon {held * MIB}\nfile {500 * MIB}"})
        assert settings.protect_cgroup(tmp_path, 64 * MIB, 1000 * MIB) == cache * MIB
        found = [(tmp_path / name).read_text().strip() for name in files]
        assert found == ["50", "default 400", str(reserve * MIB)]


@pytest.mark.parametrize(("before", "after"), [("max", 7000 - 200 - 512), (300, 300)])
def test_pids_of_the_host_are_set_aside(tmp_path, before, after):
    """An operator's limit stays."""
    write_files(tmp_path / "sys/kernel", {"pid_max": 32768, "threads-max": 7000})
    write_files(tmp_path, {"loadavg": "0 0 0 1/250 9", "pids.current": 50, "pids.max": before})
    settings.reserve_pids(tmp_path, tmp_path)
    assert int((tmp_path / "pids.max").read_text()) == after


@pytest.mark.parametrize(
    ("own", "moved"),
    [("", "swarm.daemon"), ("system.slice/a.service", "system.slice/a.service")],
)
def test_daemon_never_leaves_a_service(tmp_path, own, moved):
    """The doctor says that it has no reserve there."""
    write_files(tmp_path, {"cgroup.controllers": "cpu pids"})
    assert settings.create_cgroups(tmp_path, tmp_path / own) == tmp_path / moved
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+cpu +pids"
    checks = gaps.check_cgroups(tmp_path, tmp_path / moved, "/swarm")
    assert any("Slice=" in check.remedy for check in checks) == bool(own)


def test_only_the_machine_itself_has_reserves(tmp_path):
    """Not cgroup v1, a lab host or a container."""
    seen = []
    for name in (
        "memory/tasks",
        "cgroup.controllers",
        "net/core/netdev_max_backlog",
        "cgroup.type",
    ):
        write_files(tmp_path, {name: ""})
        seen.append(can_reserve_resources(tmp_path, tmp_path))
    assert seen == [False, False, True, False]


@pytest.mark.parametrize(
    ("scheduler", "cost", "count"),
    [("[none] bfq", "18:0 enable=1", 1), ("none [bfq]", "", 0), ("[none]", "8:0 enable=1", 0)],
)
def test_disk_under_a_logical_volume(tmp_path, scheduler, cost, count):
    """Weights need BFQ or iocost."""
    write_files(tmp_path / "sda", {"dev": "8:0", "queue/scheduler": scheduler, "sda1/partition": 1})
    write_files(tmp_path, {"io.cost.qos": cost})
    (tmp_path / "dm-0/slaves").mkdir(parents=True)
    (tmp_path / "dm-0/slaves/sda1").symlink_to(tmp_path / "sda/sda1")
    assert len(list(gaps.check_disk(tmp_path, tmp_path / "dm-0"))) == count


def test_tool_moves_itself_and_keeps_its_arguments(tmp_path, monkeypatch):
    """Without reserves, its command is unchanged."""
    monkeypatch.setattr(daemon_cgroup, "_MOUNT_POINT", tmp_path)
    monkeypatch.setattr(daemon_cgroup, "has_own_cgroup", lambda: True)
    assert daemon_cgroup.build_tool_prefix() == ()
    write_files(tmp_path, {"swarm.tools/cgroup.procs": ""})
    command = [*daemon_cgroup.build_tool_prefix(), "printf", "%s|", "$HOME; *", ""]
    assert subprocess.check_output(command) == b"$HOME; *||"
    assert (tmp_path / "swarm.tools/cgroup.procs").read_text() == "0\n"


@pytest.fixture
def process(tmp_path):
    """The main process of a container that has 800 MiB in a tmpfs."""
    with subprocess.Popen(["sleep", "600"]) as child:
        pid, started = child.pid, procfs.start_time(child.pid)
        record = ProcessRecord(
            boot_id="", pid=pid, pid_started=started, monitor_pid=0, monitor_started=0
        )
        write_config(tmp_path, 0)
        write_files(tmp_path, {"containers/a/process.json": msgspec.json.encode(record).decode()})
        write_files(tmp_path / str(pid), {"status": "VmRSS:\t0 kB", "oom_score_adj": 0})
        memory = {"stat": f"shmem {800 * MIB}", "low": 0, "max": "max", "oom.group": 0}
        write_files(tmp_path / "swarm/a", {f"memory.{k}": v for k, v in memory.items()})
        write_files(tmp_path / "swarm/a", {"cgroup.events": "populated 1", "cgroup.procs": pid})
        yield child
        child.kill()


def write_config(root, limit):
    """Store the container's config; return its directory."""
    limits = ContainerLimits(memory_bytes=limit)
    config = ContainerConfig(id="a", name="a", argv=("sleep",), layers=(), limits=limits)
    write_files(root, {"containers/a/container.json": msgspec.json.encode(config).decode()})
    return ContainerDirectory(root / "containers/a", root / "run/crun/a")


def create_guard(root):
    """Return the guard of a new daemon."""
    return OomGuard(root / "containers", "/swarm", root, root)


@pytest.mark.parametrize(
    ("source", "before", "is_spared"),
    [
        ("data", 800, True),
        ("data", 300, False),
        ("/srv/db", 800, True),
        ("/var/run/docker.sock", 800, False),
        ("/etc/localtime", 800, False),
    ],
)
@pytest.mark.usefixtures("process")
def test_guard_knows_volumes_and_earlier_use(tmp_path, source, before, is_spared):
    """The sample is from the time when memory was not low yet."""
    mount = Mount(type="bind" if "/" in source else "volume", source=source, target="/data")
    volume = VolumePath(path="/volumes/data", record="")
    (planned,) = planned_of([mount], ImageConfig(), "a")
    mounts = (container_mount(planned, volume),)
    for name, own in (("a", mounts), ("b", ())):
        config = ContainerConfig(id=name, name=name, argv=("sleep",), layers=(), mounts=own)
        text = msgspec.json.encode(config).decode()
        write_files(tmp_path, {f"containers/{name}/container.json": text})
    shutil.copy(tmp_path / "containers/a/process.json", tmp_path / "containers/b")
    shutil.copytree(tmp_path / "swarm/a", tmp_path / "swarm/b")
    guard = create_guard(tmp_path)
    for now, (available, held) in enumerate(((500, before), (10, 800))):
        write_files(tmp_path, {"swarm/a/memory.stat": f"anon {held * MIB}"})
        write_files(tmp_path, {"swarm/b/memory.stat": f"anon {50 * MIB}"})
        guard.poll(node(available), now)
    marks = [int((tmp_path / f"swarm/{name}/memory.oom.group").read_text()) for name in "ab"]
    assert marks == ([0, 1] if is_spared else [1, 0])


@pytest.mark.parametrize("end", ["relief", "restart", "limit"])
def test_mark_is_removed(tmp_path, process, end):
    """It lasts only while memory is low."""
    files = (tmp_path / f"{process.pid}/oom_score_adj", tmp_path / "swarm/a/memory.oom.group")
    guard = create_guard(tmp_path)
    guard.poll(node(), 0)
    assert [int(file.read_text()) for file in files] == [800, 1]
    if end == "restart":
        create_guard(tmp_path).clear_marks()
    elif end == "limit":
        write_files(tmp_path, {"swarm/a/memory.max": 900 * MIB})
        guard.poll(node(), 1)
    else:
        guard.poll(node(available=500), 1)
    assert [int(file.read_text()) for file in files] == [0, 0]


@pytest.mark.parametrize(
    ("available", "stalled", "reclaimed", "seconds", "is_killed"),
    [
        (10, 0.9, 1, 12, True),
        (10, 0.9, 1, 9, False),
        (10, 0.1, 1, 60, False),
        (10, 0.9, 0, 60, False),
        (200, 0.9, 1, 60, False),
    ],
    ids=["thrashing", "brief", "only-full", "own-limit", "large-files"],
)
def test_only_thrashing_kills(
    tmp_path, process, *, available, stalled, reclaimed, seconds, is_killed
):
    """A node may stay full for as long as it works."""
    guard = create_guard(tmp_path)
    for now in range(seconds):
        write_files(tmp_path, {"pressure/memory": f"some total={int(now * stalled * 1e6)}"})
        write_files(tmp_path, {"vmstat": f"pgsteal_kswapd {now * reclaimed}"})
        guard.poll(node(available), now)
    process.terminate()
    assert process.wait() == -(signal.SIGKILL if is_killed else signal.SIGTERM)
    assert (tmp_path / "containers/a/oom").exists() == is_killed


@pytest.mark.parametrize(
    ("available", "before", "after", "is_killed"),
    [
        (10, (0, 780, 0), (0, 800, 0), True),
        (-10, (0, 800, 0), (0, 800, 0), False),
        (40, (0, 780, 0), (0, 800, 0), False),
        (60, (0, 700, 0), (0, 800, 0), False),
        (10, (0, 780, 780), (0, 800, 800), False),
        (10, (0, 800, 800), (0, 800, 0), False),
        (10, (700, 80, 0), (700, 100, 0), False),
    ],
    ids=["filling", "only-full", "slow", "room-left", "buffers", "unmapped", "large-process"],
)
def test_tmpfs_that_takes_the_last_memory(
    tmp_path, process, *, available, before, after, is_killed
):
    """The kernel would gain nothing from its processes, and kill another container too."""
    guard = create_guard(tmp_path)
    for now, (anon, shared, mapped) in enumerate((before, after)):
        stat = f"anon {anon * MIB}\nshmem {shared * MIB}\nfile_mapped {mapped * MIB}"
        write_files(tmp_path, {"swarm/a/memory.stat": stat})
        guard.poll(node(available), now)
    process.terminate()
    assert process.wait() == -(signal.SIGKILL if is_killed else signal.SIGTERM)


@pytest.mark.parametrize(
    ("limit", "note", "is_node_oom"), [(0, b"", True), (MIB, b"", False), (MIB, b"node", True)]
)
def test_exit_says_whose_memory_ran_out(tmp_path, limit, note, is_node_oom):
    """The monitor leaves an empty file in each case."""
    directory = write_config(tmp_path, limit)
    directory.write("exit", b"137")
    directory.write("oom", note)
    status = directory.exit_status()
    assert (status.oom_killed, status.is_node_oom) == (True, is_node_oom)
