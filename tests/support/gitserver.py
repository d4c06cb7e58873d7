"""Repositories, and `git http-backend` for them beside a lab's hosts or on loopback.

`python -m tests.support.gitserver FOLDER ADDRESS PORT` runs the server.
A repository with the file `token`
needs that as its password. The file `requests` gets the path and the password of each request.
One with the file `moved` redirects to the address in it, and so does `NAME` to `NAME.git`.
"""

import asyncio
import contextlib
import copy
import os
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

from aiohttp import BasicAuth, web

from tests.support.lfsserver import handle_lfs

ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "GIT_CONFIG_NOSYSTEM": "1",
    **{f"GIT_{role}_NAME": "Tester" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "tester@example.com" for role in ("AUTHOR", "COMMITTER")},
}


class Repository:
    """A repository with a working tree, which a server serves as it is."""

    def __init__(self, path, url, token=""):
        self.path, self.url = path, url
        path.mkdir(parents=True)
        self.git("init", "-q", "-b", "main")
        if token:
            (path / ".git/token").write_text(token)

    def git(self, *arguments):
        """Run git in it."""
        command = ("git", "-C", self.path, *arguments)
        return subprocess.check_output(command, env=ENVIRONMENT, text=True, timeout=60).strip()

    def commit(self, files, branch="main", message="change"):
        """Commit texts by their paths, and return the commit; a `Path` becomes a link to it."""
        if branch != "main":
            # In this working tree, the server would show the branch as the default one.
            with tempfile.TemporaryDirectory() as name:
                other = copy.copy(self)
                other.path = Path(name)
                is_new = not self.git("branch", "-l", branch)
                self.git("worktree", "add", "-q", "--detach", name, "main" if is_new else branch)
                commit = other.commit(files, message=message)
                self.git("branch", "-f", branch, commit)
            self.git("worktree", "prune")
            return commit
        for name, content in files.items():
            path = self.path / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            if isinstance(content, Path):
                path.symlink_to(content)
            else:
                path.write_text(content)
        self.git("add", "--ignore-removal", ".")
        self.git("commit", "-q", "--allow-empty", "-m", message)
        return self.git("rev-parse", "HEAD")

    def track_in_lfs(self, pattern):
        """Let the stock git-lfs store the matching files of further commits."""
        self.git("lfs", "install", "--local")
        self.git("lfs", "track", pattern)

    def add_submodule(self, name, url, commit):
        """Commit a submodule without fetching it."""
        self.git("update-index", "--add", "--cacheinfo", f"160000,{commit},{name}")
        self.commit({".gitmodules": f'[submodule "{name}"]\npath = {name}\nurl = {url}\n'})


class GitServer:
    """The repositories of a running server."""

    def __init__(self, folder, url):
        self.folder, self.url = folder, url

    def create(self, name, token=""):
        """Create a repository."""
        return Repository(self.folder / name, f"{self.url}/{name}", token)

    def list_passwords(self, name):
        """Return the passwords that the requests for a repository have had."""
        rows = (line.split(" ") for line in (self.folder / "requests").read_text().splitlines())
        return {password for path, password in rows if path.startswith(f"/{name}/")}


@contextlib.contextmanager
def run_git_server(folder, address, port, enter=lambda command: command, tls=None):
    """Run the server, with HTTPS if `tls` is a certificate with its key.

    `enter` returns a command that runs in the server's network namespace.
    """
    folder.mkdir()
    (folder / "requests").touch()
    if tls is not None:
        (folder / "tls.pem").write_text(tls.pem + tls.key_pem)
    command = [sys.executable, "-m", "tests.support.gitserver", str(folder), address, str(port)]
    with subprocess.Popen(
        enter(command), stdout=subprocess.PIPE, cwd=Path(__file__).parents[2]
    ) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            yield GitServer(folder, f"{'https' if tls else 'http'}://{address}:{port}")
        finally:
            process.kill()


async def _handle(folder, request):
    header = request.headers.get("Authorization")
    password = BasicAuth.decode(header).password if header else ""
    with (folder / "requests").open("a") as file:
        file.write(f"{request.path} {password}\n")
    _, name, rest = request.path_qs.split("/", 2)
    if (folder / f"{name}.git").exists():
        raise web.HTTPMovedPermanently(f"/{name}.git/{rest}")
    metadata = folder / (name if (folder / name).exists() else name.removesuffix(".git")) / ".git"
    if (metadata / "moved").exists():
        raise web.HTTPTemporaryRedirect(f"{(metadata / 'moved').read_text()}/{rest}")
    token = metadata / "token"
    if token.exists() and password != token.read_text():
        return web.Response(status=401, headers={"WWW-Authenticate": 'Basic realm="git"'})
    if rest.startswith("info/lfs/"):
        return await handle_lfs(metadata, request)
    variables = {
        "GIT_PROJECT_ROOT": str(folder),
        "GIT_HTTP_EXPORT_ALL": "1",
        "GIT_PROTOCOL": request.headers.get("Git-Protocol", ""),
        "PATH_INFO": request.path,
        "QUERY_STRING": request.query_string,
        "REQUEST_METHOD": request.method,
        "CONTENT_TYPE": request.content_type,
    }
    process = await asyncio.create_subprocess_exec(
        *("git", "http-backend"),
        env=ENVIRONMENT | variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    head, _, body = (await process.communicate(await request.read()))[0].partition(b"\r\n\r\n")
    headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n"))
    return web.Response(status=int(headers.pop("Status", "200")[:3]), headers=headers, body=body)


async def _serve(folder, address, port):
    runner = web.ServerRunner(web.Server(lambda request: _handle(folder, request)))
    await runner.setup()
    context = None
    if (folder / "tls.pem").exists():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "tls.pem")
    await web.TCPSite(runner, address, port, ssl_context=context).start()
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_serve(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
