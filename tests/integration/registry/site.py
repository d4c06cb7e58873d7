"""A lab whose managers serve the registry, and a client of the distribution API for it."""

import base64
import contextlib
import gzip
import hashlib
import http.client
import io
import json
import socket
import ssl
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from lab.lab import Lab
from overlay.kernel.netns import enter_namespace
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name

PORT = 8443
PASSWORD = "correct horse battery"
SHOP = "/Shared/shop"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"


def digest_of(data):
    """Return the digest of bytes."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def descriptor(media_type, data, **more):
    """Return the descriptor of bytes."""
    return {"mediaType": media_type, "digest": digest_of(data), "size": len(data), **more}


def tar_of(files):
    """Return an archive of files, given their contents by name."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o644
            archive.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


class Image(NamedTuple):
    """A manifest and its blobs."""

    manifest: bytes
    blobs: tuple[bytes, ...] = ()

    @property
    def digest(self):
        """The manifest's digest."""
        return digest_of(self.manifest)

    def entry(self, **more):
        """Return its descriptor."""
        return descriptor(json.loads(self.manifest)["mediaType"], self.manifest, **more)


def image_of(*tars, architecture="amd64", diff_ids=None):
    """Return a container image with these layers, which runs `sleep`."""
    rootfs = {"type": "layers", "diff_ids": diff_ids or list(map(digest_of, tars))}
    run = {"Cmd": ["sleep", "10000"], "Env": ["PATH=/bin"], "StopSignal": "SIGKILL"}
    config = json.dumps(
        {"os": "linux", "architecture": architecture, "config": run, "rootfs": rootfs}
    )
    layers = [gzip.compress(tar, 1, mtime=0) for tar in tars]
    manifest = {"schemaVersion": 2, "mediaType": MANIFEST}
    manifest["config"] = descriptor(CONFIG, config.encode())
    manifest["layers"] = [descriptor(LAYER, layer) for layer in layers]
    return Image(json.dumps(manifest).encode(), (config.encode(), *layers))


def small_image(text):
    """Return an image with one file."""
    return image_of(tar_of({"version": text.encode()}))


def artifact_of(data, artifact_type, subject=None):
    """Return an artifact with one blob."""
    manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "artifactType": artifact_type}
    manifest["config"] = descriptor("application/vnd.oci.empty.v1+json", b"{}")
    manifest["layers"] = [descriptor("text/plain", data)]
    manifest["annotations"] = {"size": str(len(data))}
    manifest |= {"subject": subject.entry()} if subject else {}
    return Image(json.dumps(manifest).encode(), (b"{}", data))


def index_of(entries):
    """Return an index of descriptors."""
    return Image(
        json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).encode()
    )


class Answer(NamedTuple):
    """A response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        """Decode the body."""
        return json.loads(self.body)

    @property
    def error(self):
        """The status and the code of the first error."""
        return self.status, self.json()["errors"][0]["code"]


def in_network_of(host, function):
    """Return the result of a function that creates a socket in a host's network."""
    if (init := host.init) is None:
        raise ConnectionRefusedError(f"{host.name} is off")

    def run():
        enter_namespace(Path(f"/proc/{init.pid}/ns/net"))
        return function()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(run).result()


class Client:
    """A client of one manager's HTTPS port."""

    def __init__(self, site, manager, authorization):
        self._site, self._manager, self._authorization = site, manager, authorization
        self._context = ssl.create_default_context(cafile=site.ca)

    def at(self, manager):
        """Return the same caller's client of another manager."""
        return Client(self._site, manager, self._authorization)

    def connect(self):
        """Return a TLS socket."""
        host = self._site.cluster.host(self._manager)
        plain = in_network_of(host, lambda: socket.create_connection((host.address, PORT), 90))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._context.wrap_socket(plain, server_hostname=host.address)

    def headers(self):
        """Return the headers of all its requests."""
        found = {"Host": self._site.host(self._manager)}
        return found | ({"Authorization": self._authorization} if self._authorization else {})

    def __call__(self, method, path, body=None, headers=None):
        """Make one request."""
        with contextlib.closing(http.client.HTTPConnection("registry")) as connection:
            connection.sock = self.connect()
            connection.request(method, path, body, self.headers() | (headers or {}))
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read())

    def put_blob(self, name, data):
        """Upload a blob in one request."""
        return self("POST", f"/v2/{name}/blobs/uploads/?digest={digest_of(data)}", data)

    def put_manifest(self, name, image, tag=""):
        """Upload only the manifest of an image."""
        headers = {"Content-Type": json.loads(image.manifest)["mediaType"]}
        return self("PUT", f"/v2/{name}/manifests/{tag or image.digest}", image.manifest, headers)

    def try_push(self, name, image, tag=""):
        """Push an image; return the first response that is an error, or else the last one."""
        for blob in image.blobs:
            if (answer := self.put_blob(name, blob)).status != http.HTTPStatus.CREATED:
                return answer
        return self.put_manifest(name, image, tag)

    def push(self, name, image, tag=""):
        """Push an image, and return it."""
        answer = self.try_push(name, image, tag)
        assert answer.status == http.HTTPStatus.CREATED, answer.body
        return image

    def tags(self, name):
        """List a repository's tags."""
        return self("GET", f"/v2/{name}/tags/list").json()["tags"]

    def has(self, name, image):
        """Tell whether a repository has an image's manifest."""
        return self("HEAD", f"/v2/{name}/manifests/{image.digest}").status == http.HTTPStatus.OK


class Site:
    """A cluster with the HTTPS port. The team ops/web, with alice, controls `SHOP`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.ca = cluster.lab.data / "ca.pem"
        # On a busy machine, no node may count as down: its tasks would be replaced.
        spec = cluster.api("m1", "GET", "/swarm")
        spec["Spec"]["Dispatcher"]["HeartbeatPeriod"] = 20 * 10**9
        self.post(f"/swarm/update?version={spec['Version']['Index']}", spec["Spec"])
        self.ca.write_text(spec["TLSInfo"]["TrustRoot"])
        self.swarm("web", "enable", "--port", str(PORT))
        self.post("/access/v1/orgs", {"Name": "ops"})
        self.post("/access/v1/collections", {"Path": SHOP})
        self.post("/access/v1/users", {"Name": "alice", "Password": PASSWORD})
        self.post("/access/v1/teams", {"Name": "ops/web"})
        self.swarm("team", "add", "ops/web", "alice")
        self.grant("ops/web", "restricted-control")
        self.alice = self.client("alice", PASSWORD)
        self.anonymous = Client(self, "m1", "")

    def post(self, path, body=None):
        """Make a request as an administrator."""
        return self.cluster.api("m1", "POST", path, body)

    def swarm(self, *arguments, **options):
        """Run `swarm` as an administrator."""
        return self.cluster.swarm("m1", *arguments, **options)

    def host(self, manager="m1"):
        """Return the registry's host and port."""
        return f"{self.cluster.host(manager).address}:{PORT}"

    def grant(self, subject, role, collection=SHOP):
        """Give a subject a role; return the grant's ID."""
        body = {"Subject": subject, "Role": role, "Collection": collection}
        return self.post("/access/v1/grants", body)["ID"]

    def client(self, name, password):
        """Return a client of m1 that sends a name and a password."""
        return Client(
            self, "m1", f"Basic {base64.b64encode(f'{name}:{password}'.encode()).decode()}"
        )

    def account(self, name, role=""):
        """Create a service account with a role on `SHOP`; return a client with its API token."""
        self.post("/access/v1/service-accounts", {"Name": name})
        if role:
            self.grant(name, role)
        return self.client(name, self.post("/tokens/v1", {"Name": name, "Account": name})["Token"])

    def blob_files(self, manager):
        """Return the digests of a manager's blobs, and the names of its temporary files."""
        root = self.cluster.host(manager).state / "blobs"
        return {f"sha256:{path.name}" for path in root.glob("*/*")}

    def run(self, *command, data=None, env=None):
        """Run a program on another machine of the lab's network."""
        return subprocess.run(
            self.cluster.lab.outside(list(map(str, command))),
            input=data,
            env=env,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )


@contextlib.contextmanager
def registry_site(name, managers, workers):
    """Provide a site that ends with the block."""
    cluster = Cluster(own_name(name), managers, workers, is_formed=True)
    try:
        yield Site(cluster)
    finally:
        Lab(cluster.lab.name).down()
