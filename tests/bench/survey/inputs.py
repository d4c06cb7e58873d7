"""Draws the files and the cluster's objects that the steps work on; their counts have a scale."""

import base64
import gzip
import json
import string
import time

from lab.image import make_rootfs_tar
from proto.parsing.names import NAMESPACE_LABEL
from tests.integration.registry.site import PASSWORD, SHOP, image_of, small_image, tar_of
from tests.support import scansamples
from tests.support.projectcluster import write_file

COUNTS = {
    "stacks": 5,
    "project services": 2,
    "revisions": 3,
    "users": 30,
    "volumes": 10,
    "containers": 2,
    "images": 10,
    "variables": 20,
    "files": 200,
    "log lines": 5000,
    "commits": 5,
    "templates": 30,
    "advisories": 100,
}
"""At scale 1. A stack has three services of one task, a network, a volume, a secret, a config and
a route. A user has a collection, a team, a grant and a token."""
SLEEP = ["sh", "-c", "trap exit TERM; echo up; sleep 86400 & wait"]
BLOG_DOCKERFILE = f"FROM scratch\nADD rootfs.tar /\nCOPY posts /www\nCMD {json.dumps(SLEEP)}\n"
SETTLE_SECONDS_MAX = 600


class Inputs:
    """`variables` gives the steps the names of some objects."""

    def __init__(self, site, top, git, rng, scale):
        self.site, self.top, self.git, self.rng = site, top, git, rng
        self.counts = {name: count * scale for name, count in COUNTS.items()}
        self.variables = {"n": str(2 * scale), "new": self.draw_name(), "registry": site.host()}
        self.variables["lines"] = str(self.counts["log lines"])

    def draw_name(self):
        return "".join(self.rng.choices(string.ascii_lowercase, k=8))

    def draw_names(self, kind, variable=""):
        names = [self.draw_name() for _ in range(self.counts[kind])]
        if variable:
            self.variables |= {variable: names[0], f"{variable}s": " ".join(names)}
        return names

    def create(self):
        self.write_files()
        self.write_projects()
        self.write_repositories()
        self.create_images()
        self.create_stacks()
        self.write_hosts()
        self.create_users()
        self.create_local_objects()
        self.wait_for_tasks()

    def write_tree(self, top):
        folders = [self.draw_name() for _ in range(self.counts["files"] // 20)]
        for name in self.draw_names("files"):
            text = self.rng.randbytes(self.rng.randrange(1000)).hex()
            write_file(self.top / top / self.rng.choice(folders) / f"{name}.txt", text)

    def write_files(self):
        write_file(self.top / "password", PASSWORD)
        write_file(self.top / "text", self.draw_name())
        lines = [f"{name.upper()}={self.draw_name()}\n" for name in self.draw_names("variables")]
        write_file(self.top / "variables", "".join(lines))
        make_rootfs_tar(self.top / "rootfs.tar")
        self.write_tree("tree")
        self.write_tree("app/src")
        dockerfile = "FROM web:1\nCOPY src /src\nRUN find /src -type f | wc -l > /www/count\n"
        write_file(self.top / "app/Dockerfile", f"{dockerfile}EXPOSE 80\n")
        self.write_tree("site")
        write_file(self.top / "site/index.html", self.draw_name())

    def write_projects(self):
        """`shop` has many services, and `data` many files."""
        names = self.draw_names("project services", "part")
        common = {"image": "web:1", "environment": {"KEY": "${KEY}"}}
        services = dict.fromkeys(names, common)
        services[names[0]] = common | {
            "environment": {"EDITION": "${EDITION:-0}"},
            "deploy": {"labels": {"swarm.route": "${HOST:-shop}.example.com:80"}},
        }
        project = {"services": services, "x-generate": {"KEY": {"length": 32}}}
        write_file(self.top / "shop/compose.yaml", json.dumps(project, indent=1))
        self.write_tree("data/static")
        self.write_tree("data/uploads")
        mounts = ["./static:/static:ro", "./uploads:/uploads", "rows:/rows"]
        place = {"placement": {"constraints": ["node.hostname==w1"]}}
        service = {"image": "web:1", "volumes": mounts, "deploy": place}
        project = {"services": {"web": service}, "volumes": {"rows": None}}
        write_file(self.top / "data/compose.yaml", json.dumps(project))
        service = {"image": "web:1", "volumes": ["rows:/rows"]}
        project = {"services": {"web": service}, "volumes": {"rows": None}}
        write_file(self.top / "notes/compose.yaml", json.dumps(project))
        plain = {"services": {name: {"image": "web:1"} for name in names}}
        write_file(self.top / "plain.yaml", text := json.dumps(plain))
        write_file(self.top / "convert.json", json.dumps({"Compose": text}))

    def write_repositories(self):
        repository = self.git.create("blog")
        self.write_tree(repository.path / "posts")
        make_rootfs_tar(repository.path / "rootfs.tar")
        write_file(repository.path / "Dockerfile", BLOG_DOCKERFILE)
        for name in self.draw_names("commits"):
            service = {"build": ".", "environment": {"EDITION": name}}
            repository.commit({"compose.yaml": json.dumps({"services": {"web": service}})})
        catalog = self.git.create("catalog")
        text = "# slogan: {0}\n# port: 80\nservices:\n  {0}:\n    image: web:1\n"
        text += "    environment: [SERVICE_URL_WEB_80, KEY=$SERVICE_PASSWORD_KEY]\n"
        names = self.draw_names("templates", "template")
        catalog.commit({f"templates/compose/{name}.yaml": text.format(name) for name in names})
        self.variables |= {"blog": repository.url, "catalog": catalog.url}
        self.site.swarm("update", "--catalog", catalog.url)

    def create_images(self):
        self.site.swarm("image", "publish", "web:1")
        packages = self.draw_names("advisories")
        advisories = [
            scansamples.advisory(
                f"CVE-2026-{1000 + number}",
                scansamples.affected("Debian:12", name, self.rng.choice(("1", "3", ""))),
                vector=self.rng.choice((scansamples.CRITICAL, scansamples.MEDIUM)),
            )
            for number, name in enumerate(packages)
        ]
        (self.top / "osv.zip").write_bytes(scansamples.osv_zip(*advisories))
        status = b"".join(scansamples.deb(name, "2") for name in packages)
        files = {"etc/os-release": scansamples.DEBIAN_12, scansamples.STATUS: status}
        self.site.alice.push("ops/debian", image_of(scansamples.layer_of(files)), "1")
        files, manifest = {}, []
        for name in self.draw_names("images", "tag"):
            image = self.site.alice.push("ops/many", small_image(name), name)
            self.site.alice.push(f"ops/{name}", image, "1")
            config, layer = f"{name}.json", f"{name}.tar"
            files |= {config: image.blobs[0], layer: gzip.decompress(image.blobs[1])}
            manifest.append({"Config": config, "RepoTags": [f"{name}:1"], "Layers": [layer]})
        archive = self.top / "images.tar"
        archive.write_bytes(tar_of(files | {"manifest.json": json.dumps(manifest).encode()}))
        self.site.swarm("image", "load", "--input", str(archive))

    def create_stacks(self):
        for stack in self.draw_names("stacks", "stack"):
            self.site.post(f"/stacks/v1/{stack}/deploy", self.describe_stack(stack))
        # Labels of the service change, so that its history grows without restarts.
        stack = self.variables["stack"]
        for name in self.draw_names("revisions"):
            body = self.describe_stack(stack)
            body["Services"][0]["Spec"]["Labels"]["edition"] = name
            self.site.post(f"/stacks/v1/{stack}/deploy", body)
        self.variables["service"] = f"{stack}_web"

    def write_hosts(self):
        """Let the lab resolve the hosts of routes, since it has no DNS server."""
        cluster = self.site.cluster
        with (cluster.lab.data / "hosts").open("a") as file:
            for name in (*self.variables["stacks"].split(), "shop", "staging"):
                print(cluster.host("m1").address, f"{name}.example.com", file=file)

    def describe_stack(self, stack):
        labels = {NAMESPACE_LABEL: stack}
        file = {"Name": f"{stack}_file", "Labels": labels}
        file["Data"] = base64.b64encode(stack.encode()).decode()
        target = {"Name": "file", "UID": "0", "GID": "0", "Mode": 0o444}
        containers = {
            "web": {"Configs": [{"ConfigName": file["Name"], "File": target}]},
            "worker": {"Secrets": [{"SecretName": file["Name"], "File": target}]},
            "db": {"Mounts": [{"Type": "volume", "Source": f"{stack}_rows", "Target": "/rows"}]},
        }
        specs = [
            {
                "Name": f"{stack}_{name}",
                "Labels": dict(labels),
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "web:1", "Labels": labels, **container},
                    "Networks": [{"Target": f"{stack}_default", "Aliases": [name]}],
                },
            }
            for name, container in containers.items()
        ]
        specs[0]["Labels"]["swarm.route"] = f"{stack}.example.com:80"
        return {
            "Networks": [{"Name": f"{stack}_default", "Driver": "overlay", "Labels": labels}],
            "Secrets": [file],
            "Configs": [file],
            "Services": [{"Spec": spec} for spec in specs],
        }

    def create_users(self):
        post = self.site.post
        for name in self.draw_names("users", "user"):
            post("/access/v1/users", {"Name": name})
            post("/access/v1/collections", {"Path": f"/Shared/{name}"})
            post("/access/v1/teams", {"Name": f"ops/{name}"})
            self.site.grant(name, "restricted-control", f"/Shared/{name}")
            post("/tokens/v1", {"Name": name, "Account": name})
        self.site.grant("alice", "view-only", "/")
        self.variables["token"] = post("/tokens/v1", {"Name": "ui", "Account": "alice"})["Token"]
        self.variables["collection"] = SHOP

    def create_local_objects(self):
        for name in self.draw_names("volumes", "volume"):
            self.site.post("/volumes/create", {"Name": name})
        for name in self.draw_names("containers", "container"):
            self.site.post(f"/containers/create?name={name}", {"Image": "web:1", "Cmd": SLEEP})
            self.site.post(f"/containers/{name}/start")

    def wait_for_tasks(self):
        deadline = time.monotonic() + SETTLE_SECONDS_MAX
        while waiting := [
            row["Spec"]["Name"]
            for row in self.site.cluster.api("m1", "GET", "/services?status=1")
            if not row["ServiceStatus"]["RunningTasks"]
        ]:
            assert time.monotonic() < deadline, f"these services do not start: {waiting}"
            time.sleep(0.5)
