"""The web UI with 200 stacks, 1,000 services and 10,000 tasks: `make bench NAME=ui`.

Prints one JSON line; ONLY selects among its parts. The manager is a real daemon, and the tasks are
on 50 simulated workers. The browser, which has no GPU, shares the machine with them.

- `paint`: ms from the start of a navigation, with an empty cache and a new connection, to the frame
  after the one that first shows the data. `tasks_ms` is when all 10,000 tasks have arrived.
- `route`: the manager's CPU ms for the list of applications, and for Docker's list of services.
- `event`: ms from just before the request that scales a service to the frame that shows it.
- `requests`: for each page, its API requests with 5 services and with 1,000.
- `script`: compressed KiB of the first page, and of all pages without the editor and the terminal.
- `logs`: a real container writes 1,000 lines a second. The page's heap after a garbage collection,
  its DOM nodes and the daemon's RSS are read when the page's buffer is full, and LOG_SECONDS later.
"""

import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from lab.image import make_rootfs_tar
from lab.lab import Lab
from proto.parsing.names import NAMESPACE_LABEL
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name
from tests.ui.browser import FIRST_PAGE, Tab, chromium
from tests.ui.site import PASSWORD, Site

STACKS, SERVICES_PER_STACK, NODES = 200, 5, 50
REPLICAS = int(os.environ.get("REPLICAS", "10"))
ROUNDS = int(os.environ.get("ROUNDS", "5"))
LOG_SECONDS = int(os.environ.get("LOG_SECONDS", "40"))
LOG_WARMUP_SECONDS, SETTLE_MS = 15, 1_000
PARTS = os.environ.get("ONLY", "paint,route,event,requests,script,logs").split(",")
FIRST = "app000_web0"
PAGES = (
    *("/", "/cluster", "/stacks/app000", "/services", f"/services/{FIRST}", "/nodes"),
    *("/networks", "/volumes", "/containers", "/secrets", "/configs", "/repositories", "/builds"),
    *("/vulnerabilities", "/users", "/teams", "/collections", "/grants", "/audit"),
)
# Sets `window.shownAt` to the time of the frame after the one in which an element has a text.
OBSERVE = """([selector, text]) => {
  window.shownAt = 0;
  const observer = new MutationObserver(() => {
    if (![...document.querySelectorAll(selector)].some((e) => e.textContent.includes(text))) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => { window.shownAt = performance.now(); }));
  });
  observer.observe(document, { childList: true, characterData: true, subtree: true });
}"""
# Sets `window.tasksAt` when the stream's snapshot is complete.
NOTE_TASKS = """{
  const parse = JSON.parse;
  JSON.parse = (...input) => {
    const value = parse(...input);
    if (value?.Kind === "synced" && value.Of === "task") window.tasksAt ??= performance.now();
    return value;
  };
}"""
TALK = (
    'awk \'BEGIN { while (1) { for (i = 0; i < 100; i++) print ++n, "GET /api/orders 200 12ms";'
    ' fflush(); system("usleep 93000") } }\''
)


def until(condition):
    deadline = time.monotonic() + 600
    while not condition():
        assert time.monotonic() < deadline, "the cluster has not converged"
        time.sleep(0.5)


@contextlib.contextmanager
def simulated_workers(site):
    cluster = site.cluster
    command = cluster.lab.outside([sys.executable, str(Path(__file__).with_name("simjoined.py"))])
    settings = [f"{cluster.host('m1').address}:2377", cluster.tokens("m1")["Worker"], NODES]
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, text=True, **pipes) as process:
        print(json.dumps(settings), file=process.stdin, flush=True)
        until(lambda: sum(n["Status"]["State"] == "ready" for n in site.get("/nodes")) > NODES)
        yield


def deploy(site, numbers):
    for number in numbers:
        stack = f"app{number:03}"
        template = {
            "ContainerSpec": {"Image": "registry.example.com/shop/web:1"},
            "Placement": {"Constraints": ["node.role==worker"]},
        }
        specs = [
            {
                "Name": f"{stack}_web{index}",
                "Labels": {NAMESPACE_LABEL: stack},
                "TaskTemplate": template,
                "Mode": {"Replicated": {"Replicas": REPLICAS}},
            }
            for index in range(SERVICES_PER_STACK)
        ]
        site.post(f"/stacks/v1/{stack}/deploy", {"Services": [{"Spec": spec} for spec in specs]})
    until(lambda: all(map(is_running, site.get("/services?status=1"))))


def is_running(service):
    return service["ServiceStatus"]["RunningTasks"] == REPLICAS


class Browser:
    """Opens tabs that are signed in, each with an empty cache."""

    def __init__(self, site, browser):
        self.site, self._browser = site, browser
        site.add_user("admin", is_admin=True)
        tab = Tab(browser, site.origin())
        tab.sign_in("admin", PASSWORD)
        self._session = tab.context.storage_state()
        tab.context.close()

    @contextlib.contextmanager
    def tab(self):
        tab = Tab(self._browser, self.site.origin(), storage_state=self._session)
        with contextlib.closing(tab.context):
            tab.page.wait_for_timeout(500)  # The renderer's process starts.
            yield tab
        assert tab.errors == []


def shown_at(tab):
    return tab.page.wait_for_function("() => window.shownAt", polling=100).json_value()


def summary(values):
    return {"median_ms": round(statistics.median(values)), "max_ms": round(max(values))}


def paint(browser):
    figures = {}
    for name, path, wanted in (
        ("applications", "/", ["tbody tr .badge", "Running"]),
        ("overview", "/cluster", [".tile-value", f"{STACKS * SERVICES_PER_STACK:,}"]),
        ("services", "/services", ["tbody tr", FIRST]),
    ):
        useful, complete = [], []
        for _ in range(ROUNDS):
            with browser.tab() as tab:
                tab.page.add_init_script(f"{NOTE_TASKS} ({OBSERVE})({json.dumps(wanted)})")
                tab.open(path)
                useful.append(shown_at(tab))
                arrival = tab.page.wait_for_function("() => window.tasksAt", polling=100)
                complete.append(arrival.json_value())
        figures[name] = summary(useful) | {"tasks_ms": round(statistics.median(complete))}
    return figures


def route(browser):
    site, figures = browser.site, {}
    stat = Path(f"/proc/{site.cluster.host('m1').daemon.pid}/stat")

    def read_cpu_ms():
        ticks = stat.read_text().rpartition(")")[2].split()[11:13]
        return 1000 * sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

    for name, path in (("applications", "/applications/v1"), ("services", "/services?status=1")):
        site.get(path)
        before = read_cpu_ms()
        for _ in range(4 * ROUNDS):
            site.get(path)
        figures[f"{name}_cpu_ms"] = round((read_cpu_ms() - before) / (4 * ROUNDS))
    return figures


def scale(site, replicas):
    """Scale a service; return the time just before the request, in ms since 1970."""
    service = site.get(f"/services/{FIRST}")
    spec = service["Spec"] | {"Mode": {"Replicated": {"Replicas": replicas}}}
    began = time.time() * 1000
    site.post(f"/services/{FIRST}/update?version={service['Version']['Index']}", spec)
    return began


def event(browser):
    figures, others = {}, (STACKS * SERVICES_PER_STACK - 1) * REPLICAS
    for name, path, wanted in (
        ("overview", "/cluster", lambda count: [".tile-value", f"/ {others + count:,}"]),
        ("services", "/services", lambda count: ["tbody tr .metered", f"/{count}"]),
    ):
        with browser.tab() as tab:
            tab.open(path)
            origin, delays = tab.page.evaluate("performance.timeOrigin"), []
            tab.page.wait_for_timeout(3 * SETTLE_MS)
            for count in range(REPLICAS + 1, REPLICAS + 1 + 2 * ROUNDS):
                tab.page.evaluate(OBSERVE, wanted(count))
                began = scale(browser.site, count)
                delays.append(origin + shown_at(tab) - began)
                tab.page.wait_for_timeout(SETTLE_MS / 2)
        scale(browser.site, REPLICAS)
        figures[name] = summary(delays)
    return figures


def requests(browser):
    """Count the API requests by which each page loads; those that it repeats count once."""
    counts = {}
    with browser.tab() as tab:
        urls = []
        tab.page.on("request", lambda request: urls.append(request.url))
        for path in PAGES:
            tab.open(path)
            tab.page.get_by_role("heading", level=1).wait_for()
            tab.page.wait_for_timeout(SETTLE_MS)
            counts[path] = len({url for url in urls if "/ui/" not in url})
            tab.page.goto("about:blank")
            urls.clear()
    return counts


def script(browser):
    loaded = """() => Object.fromEntries(performance.getEntriesByType("resource")
      .filter(({ name }) => name.endsWith(".js")).map((js) => [js.name, js.encodedBodySize]))"""
    with browser.tab() as tab:
        tab.open("/")
        tab.wait_for(FIRST_PAGE)
        first = sum(tab.page.evaluate(loaded).values())
        links = tab.page.get_by_role("navigation", name="Main").locator("a")
        for entry in links.all_text_contents():
            tab.go(entry.rstrip("0123456789"))
            tab.page.wait_for_timeout(SETTLE_MS / 4)
        total = sum(tab.page.evaluate(loaded).values())
    return {"first_kib": round(first / 1024, 1), "all_pages_kib": round(total / 1024, 1)}


def logs(browser):
    site, host = browser.site, browser.site.cluster.host("m1")
    options = ("--name", "talk", "--constraint", "node.role==manager", "--no-resolve-image")
    make_rootfs_tar(site.cluster.lab.data / "web.tar")
    site.swarm("image", "import", str(site.cluster.lab.data / "web.tar"), "web:1")
    site.swarm("service", "create", "-q", *options, "web:1", "sh", "-c", TALK)
    with browser.tab() as tab:
        tab.open("/services/talk/logs")
        devtools, readings = tab.context.new_cdp_session(tab.page), []
        for seconds in (LOG_WARMUP_SECONDS, LOG_SECONDS):
            tab.page.wait_for_timeout(seconds * 1000)
            last = tab.page.evaluate("document.querySelector('.log-line:last-child').textContent")
            line, now = int(re.search(r"(\d+) GET", last)[1]), time.monotonic()
            devtools.send("HeapProfiler.collectGarbage")
            status = Path(f"/proc/{host.daemon.pid}/status").read_text()
            heap = devtools.send("Runtime.getHeapUsage")["usedSize"] / 2**20
            nodes = devtools.send("Memory.getDOMCounters")["nodes"]
            rss = int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024
            readings.append((now, line, round(heap, 1), nodes, round(rss, 1)))
    site.swarm("service", "rm", "talk")
    times, lines, heaps, nodes, rss = zip(*readings, strict=True)
    rate = round((lines[1] - lines[0]) / (times[1] - times[0]))
    return {"lines_per_s": rate, "heap_mib": heaps, "dom_nodes": nodes, "daemon_rss_mib": rss}


def measure(site):
    figures = {}
    with simulated_workers(site), chromium(site.cluster.lab) as found:
        browser = Browser(site, found)
        deploy(site, [0])
        few = requests(browser) if "requests" in PARTS else {}
        deploy(site, range(1, STACKS))
        for part in (paint, route, event, requests, script, logs):
            if part.__name__ in PARTS:
                figures[part.__name__] = part(browser)
                print(part.__name__, figures[part.__name__], file=sys.stderr, flush=True)
    if few:
        figures["requests"] = {path: [few[path], figures["requests"][path]] for path in PAGES}
    return figures


def main():
    cluster = Cluster(own_name("bu"), 1, 0, is_formed=True)
    try:
        print(json.dumps(measure(Site(cluster))))
    finally:
        Lab(cluster.lab.name).down()


if __name__ == "__main__":
    main()
