"""Samples from files like the kernel's, of both versions of cgroups."""

import os
import shutil

import pytest

from proto.errors import UnavailableError
from proto.ids import container_id_of
from proto.objects import NetworkAttachmentConfig, ServiceSpec, Task, TaskSpec
from proto.sessions.assignments import Assignment
from worker.history.counters import Kernel
from worker.history.file import HistoryFile
from worker.history.recorder import FRESH_SECONDS, Recorder
from worker.history.sampler import Sampler
from worker.history.samples import Totals

PID, MIB = os.getpid(), 1 << 20
TICKS = os.sysconf("SC_CLK_TCK")


def interfaces(**counts):
    """Return /proc/net/dev for interfaces that have sent twice what they received."""
    rows = (f"{name:>6}:{n} 1 0 0 0 0 0 0 {2 * n} 1 0 0 0 0 0 0\n" for name, n in counts.items())
    return "Inter-|\n face |\n" + "".join(rows)


class Machine:
    """A kernel's files, and a clock."""

    def __init__(self, folder, version):
        self.folder, self.version, self.seconds, self.jump = folder, version, 0.0, 0
        dirs = {f"{name}_dir": folder / name for name in ("proc", "sys", "cgroup")}
        self.sampler = Sampler(Kernel(folder, version, **dirs), lambda key: f"/swarm/{key}", self)
        self.write("sys/block/vda/device", "")
        self.write("sys/class/net/eth0/device", "")
        self.write("proc/meminfo", "MemTotal:  4096 kB\nMemFree: 1 kB\nMemAvailable:   1024 kB\n")
        self.write("proc/uptime", "0.00 0.00\n")
        self.advance(0)

    def wall(self):
        """Return the time of day."""
        return 1_800_000_000 + self.seconds + self.jump

    def monotonic(self):
        """Return the time since the start."""
        return self.seconds

    def write(self, name, text):
        """Write one of the kernel's files."""
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def advance(self, seconds, **more_interfaces):
        """Each second, use half a core, read a sector and receive 100 bytes."""
        self.seconds += seconds
        n = int(self.seconds)
        self.write("proc/stat", f"cpu  {n * TICKS // 2} 0 0 {n}00 {n} 0 0 {n} 0 0\ncpu0\ncpu1\n")
        rows = (f" 254 0 {name} 1 0 {n} 0 1 0 {2 * n} 0\n" for name in ("vda", "vda1", "dm-0"))
        self.write("proc/diskstats", "".join(rows))
        self.write("proc/net/dev", interfaces(lo=n, eth0=100 * n, gwbr=n, **more_interfaces))

    def run(self, task, n, network="overlay"):
        """Give a task of `web` its counters, in all n seconds of CPU time and n bytes of I/O."""
        group = f"swarm/{container_id_of(task)}"
        v1 = {
            f"cpuacct/{group}/cpuacct.usage": f"{n * 10**9}\n",
            f"memory/{group}/memory.usage_in_bytes": f"{3 * MIB}\n",
            f"memory/{group}/memory.stat": f"inactive_file 7\ntotal_inactive_file {MIB}\n",
            f"blkio/{group}/blkio.throttle.io_service_bytes_recursive": (
                f"8:0 Read {n}\n8:0 Write {2 * n}\n8:0 Total {3 * n}\nTotal {3 * n}\n"
            ),
        }
        v2 = {
            f"{group}/cpu.stat": f"usage_usec {n * 10**6}\nuser_usec 1\n",
            f"{group}/memory.current": f"{3 * MIB}\n",
            f"{group}/memory.stat": f"anon 7\ninactive_file {MIB}\nactive_file 9\n",
            f"{group}/io.stat": f"8:0 rbytes={n} wbytes={2 * n} rios=1 wios=1 dbytes=5\n",
        }
        for name, text in (v1 if self.version == 1 else v2).items():
            self.write(f"cgroup/{name}", text)
        self.write(f"proc/{PID}/net/dev", interfaces(lo=n, eth0=n))
        spec = ServiceSpec(name="web", task=TaskSpec(networks=(NetworkAttachmentConfig(network),)))
        return Assignment(Task(id=task, service_id="s"), spec), PID

    def sample(self, *tasks):
        """Take a sample a minute later."""
        self.advance(60)
        return self.sampler.take_sample(tasks)[0]


@pytest.fixture(params=[1, 2])
def machine(request, tmp_path):
    """A machine with each version of cgroups."""
    return Machine(tmp_path, request.param)


def test_a_sample_has_the_differences_of_real_devices_and_of_tasks(machine):
    """Partitions, bridges and the file cache do not count, nor does a jump of the clock."""
    assert machine.sample(machine.run("a", 5), machine.run("b", 5)) is None
    machine.jump = -86_400
    sample = machine.sample(machine.run("a", 15), machine.run("b", 15))
    assert (sample.seconds, sample.end) == (60, machine.wall())
    assert sample.node._replace(disk_kib_seconds=0) == Totals(
        30 * 10**6, 3072 * 60, 3072, 0, 60 * 512, 120 * 512, 6000, 12_000
    )
    assert sample.services == {"s": ("web", Totals(20 * 10**6, 4096 * 60, 4096, 0, 20, 40, 20, 40))}


def test_a_new_task_counts_from_its_start_and_an_adopted_one_from_now(machine):
    """Otherwise a restart of the daemon would show a task's whole life as one spike."""
    machine.sample()
    machine.write("proc/uptime", "999999999.00 0.00\n")  # For the next sample, PID is old.
    assert machine.sample(machine.run("new", 7)).services["s"][1].cpu_microseconds == 7 * 10**6
    assert machine.sample(machine.run("old", 7)).services["s"][1].cpu_microseconds == 0


def test_the_hosts_traffic_is_not_that_of_a_task_on_its_network(machine):
    """Its /proc/PID/net/dev has the counters of the machine."""
    machine.sample(machine.run("a", 1, "host"))
    _, totals = machine.sample(machine.run("a", 9, "host")).services["s"]
    assert (totals.read_bytes, totals.received_bytes) == (8, 0)


def test_a_task_that_has_ended_is_left_out_but_its_version_is_noted_once(machine):
    """So a deployment whose tasks crash is marked, too."""
    task = machine.run("a", 1)
    shutil.rmtree(machine.folder / "cgroup")
    assert [row.service_name for row in machine.sampler.take_sample([task])[1]] == ["web"]
    machine.advance(60)
    sample, deployments = machine.sampler.take_sample([task])
    assert (sample.services, deployments) == ({}, [])


def test_without_a_network_card_the_default_route_counts_from_when_it_appears(machine):
    """A counter that is new or was reset adds nothing."""
    shutil.rmtree(machine.folder / "sys/class")
    routes = "gwbr 0A 0 1 0 0 0 00FFFFFF 0 0 0\nveth 00000000 1 3 0 0 0 00000000 0 0 0\n"
    machine.write("proc/net/route", routes)
    received = []
    for counts in ({}, {"veth": 10**9}, {"veth": 10**9 + 5}, {"veth": 1}):
        machine.advance(60, **counts)
        sample, _ = machine.sampler.take_sample(())
        received.append(sample and sample.node.received_bytes)
    assert received == [None, 0, 5, 0]


async def test_a_request_reaches_the_present_and_reports_a_failing_file(machine):
    """A second request soon afterwards takes no further sample."""
    path = machine.folder / "state" / "history.db"
    recorder = Recorder(HistoryFile(path), machine.sampler, tuple, machine)
    await recorder.record()
    machine.advance(FRESH_SECONDS)
    stats = await recorder.measure()
    assert (stats.usage.cpus, stats.capacity.cpus, stats.usage.receive_rate) == (0.5, 2, 100)
    assert stats.warning.startswith(f"new samples are not saved: cannot use {path}")
    path.parent.mkdir()
    for _ in range(2):
        history = await recorder.read(int(machine.wall()), 3600)
        assert ([point.seconds for point in history.points], history.warnings) == ([10], [])
        machine.advance(1)
    (machine.folder / "proc/stat").unlink()
    with pytest.raises(UnavailableError, match="cannot measure this node"):
        await recorder.measure()
    recorder.close()


async def test_measurement_after_the_close_is_refused(machine):
    """The memory watch and the managers' requests outlive the recorder while the daemon stops."""
    recorder = Recorder(HistoryFile(machine.folder / "history.db"), machine.sampler, tuple, machine)
    recorder.close()
    with pytest.raises(UnavailableError, match="its daemon is stopping"):
        await recorder.measure_memory()
