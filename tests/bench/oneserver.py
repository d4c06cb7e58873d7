"""The step `server` of `measure_peer.py`: what one server costs that hosts a small application.

Swarm has its proxy, registry, web UI and an alert channel on. Docker has Traefik and a registry as
containers, and neither a UI nor alerts. On both, an image is pushed to the registry, two replicas
serve a page over HTTPS, and then the server rests. All processes count, also in containers.
"""

import contextlib
import os
import re
import statistics
import subprocess
import tarfile
import time
from pathlib import Path

from lab.lab import Lab
from lab.processes import command_name, wait_for
from tests.bench.measure_memory import memory_kib
from tests.long.machines.environments import conda_program
from tests.long.peers.docker_swarm.engines import IMAGE, docker_engines
from tests.support import needs

REST_SECONDS, IDLE_SECONDS = 40, 60
SITE = "site.test"
SERVE = ("httpd", "-f", "-p", "80", "-h", "/www")
PASSWORD = "correct horse battery"
_REGISTRY = """
version: 0.1
http: {addr: ":5000"}
storage: {filesystem: {rootdirectory: /data}}
"""


def list_processes(host):
    """Return the processes in a host's PID namespace, and all below them."""
    own, found, children = Path(f"/proc/{host.init_pid}/ns/pid").readlink(), [], {}
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            if (entry / "ns/pid").readlink() == own:
                found.append(int(entry.name))
            else:
                children.setdefault(int(read_stat(entry.name)[1]), []).append(int(entry.name))
    for pid in found:
        found += children.get(pid, ())
    return found


def read_stat(pid):
    """Return the fields of a process's status from its state on."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def count_cpu_seconds(host):
    """Return the CPU time of a host's processes, with that of their ended children."""
    ticks = 0
    for pid in list_processes(host):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, read_stat(pid)[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def wait_for_page(host, url, *options):
    """Ask until the host answers with success."""
    curl = ["curl", "-fsk", "-m5", "--noproxy", "*", "-o", os.devnull, *options, url]
    command = ["nsenter", "-t", str(host.init_pid), "-n", *curl]
    wait_for(lambda: not subprocess.run(command, check=False).returncode, url, seconds=120)


def wait_for_site(host):
    """Wait until the application answers over HTTPS."""
    wait_for_page(host, f"https://{SITE}/", "--resolve", f"{SITE}:443:{host.address}")


@contextlib.contextmanager
def our_server():
    """Run Swarm, and yield its host."""
    lab = Lab(f"server{os.getpid()}")
    lab.up(1, 0, has_web_image=True)
    try:
        host = lab.host("m1")
        registry = f"{host.address}:8443"
        docker, serve = f"docker --config {host.root}/client", " ".join(SERVE)
        for line in (
            "swarm proxy enable --issuer cluster",
            "swarm web enable",
            f"echo '{PASSWORD}' | swarm user create admin --admin --password-stdin",
            f"echo http://{host.address}:9/hook | swarm alert channel add --url-stdin team",
            "swarm org create acme && swarm repo create acme/site",
            f"echo '{PASSWORD}' | {docker} login --username admin --password-stdin {registry}",
            f"{docker} tag web:1 {registry}/acme/site:1 && {docker} push {registry}/acme/site:1",
            f"swarm service create --name site --replicas 2 --route {SITE}:80 acme/site:1 {serve}",
        ):
            host.exec("sh", "-c", line, timeout=180)
        wait_for_page(host, f"https://{registry}/ui/")
        wait_for_site(host)
        yield host
    finally:
        lab.down()


def import_program(engine, program, name):
    """Give Docker an image with one program and its libraries."""
    listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    loaders = map(str, Path("/").glob("lib*/ld-linux*.so*"))
    config = engine.host.state / "registry.yml"
    config.write_text(_REGISTRY)
    with tarfile.open(engine.host.state / "image.tar", "w", dereference=True) as image:
        image.add(program, name)
        image.add(config, config.name)
        for library in {*re.findall(r"/\S+", listed), *loaders}:
            image.add(library)
    engine.docker("import", "/var/lib/swarm/image.tar", name)


@contextlib.contextmanager
def docker_server():
    """Run Docker with Traefik and a registry, and yield its host."""
    with docker_engines() as (engine,):
        import_program(engine, conda_program("traefik"), "traefik")
        import_program(engine, needs.program("docker-registry"), "registry")
        engine.docker("network", "create", "--driver", "overlay", "edge")
        # Without IPVS there are no virtual addresses and no routing mesh.
        create = ("service", "create", "--no-resolve-image", "--endpoint-mode", "dnsrr")
        engine.docker(
            *(*create, "--name", "registry", "--publish", "published=5000,target=5000,mode=host"),
            *("registry", "/registry", "serve", "/registry.yml"),
        )
        engine.docker(
            *(*create, "--name", "traefik", "--publish", "published=443,target=443,mode=host"),
            *("--network", "edge", "--mount", "type=bind,src=/run/docker.sock,dst=/docker.sock"),
            *("traefik", "/traefik", "--entrypoints.websecure.address=:443"),
            *("--providers.swarm.endpoint=unix:///docker.sock", "--global.checknewversion=false"),
            "--providers.swarm.exposedbydefault=false",
        )
        engine.docker("tag", IMAGE, "127.0.0.1:5000/site:1")
        engine.docker("push", "127.0.0.1:5000/site:1")
        labels = (
            *("traefik.enable=true", f"traefik.http.routers.site.rule=Host(`{SITE}`)"),
            "traefik.http.routers.site.tls=true",
            "traefik.http.services.site.loadbalancer.server.port=80",
        )
        engine.docker(
            *(*create, "--name", "site", "--replicas", "2", "--network", "edge"),
            *(*(f"--label={label}" for label in labels), "127.0.0.1:5000/site:1", *SERVE),
        )
        wait_for_site(engine.host)
        yield engine.host


def measure_servers():
    """Return the figures of Swarm and of Docker, which rest at the same time."""
    with our_server() as ours, docker_server() as theirs:
        hosts = (ours, theirs)
        time.sleep(REST_SECONDS)
        before, samples = list(map(count_cpu_seconds, hosts)), []
        for _ in range(IDLE_SECONDS // 10):
            time.sleep(10)
            samples.append([measure_memory(host) for host in hosts])
        found = []
        for number, host in enumerate(hosts):
            own = [sample[number] for sample in samples]
            figures = {name: statistics.median(sample[name] for sample in own) for name in own[0]}
            figures["cpu_%"] = 100 * (count_cpu_seconds(host) - before[number]) / IDLE_SECONDS
            found.append({"medians": figures, "processes": describe_processes(host)})
        return found


def measure_memory(host):
    """Return the memory of all processes of a host."""
    pids = list_processes(host)
    return {
        f"{field}_MiB": sum(memory_kib(pid, field) for pid in pids) / 1024
        for field in ("VmRSS", "RssAnon")
    }


def describe_processes(host):
    """Name each process with its private memory in MiB."""
    sizes = ((memory_kib(pid, "RssAnon") / 1024, command_name(pid)) for pid in list_processes(host))
    return [f"{name} {mib:.1f}" for mib, name in sorted(sizes, reverse=True)]
