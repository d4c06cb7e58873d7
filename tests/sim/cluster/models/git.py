"""The program git, and a server with one repository, whose default branch is `main`."""

import asyncio
import base64
import hashlib
from fnmatch import fnmatchcase

from tests.sim.cluster.outside import Outage

MAIN = "refs/heads/main"
_SECONDS = {"ls-remote": 0.05, "fetch": 0.6}


class _FatalError(Exception):
    """Ends git with this message."""


class Repository:
    """HTTP needs the token; SSH accepts any key.

    Attributes:
        refs: the commits by the full names of branches and tags.
        files: the texts of each commit, by path.
        polls: how often the refs were listed.
        programs: for `Feature.list_programs`. The daemon starts git through prlimit.
    """

    def __init__(self, loop, token):
        self.refs, self.files, self.parents = {}, {}, {}
        self.outage, self._token, self.polls = Outage(loop), token, 0
        self.programs = {"prlimit": self._run_git}

    def commit(self, files, branch="main"):
        """Add a commit that changes some files; a new branch begins at `main`."""
        commit = hashlib.sha256(b"%d" % len(self.files)).hexdigest()[:40]
        ref = f"refs/heads/{branch}"
        parent = self.parents[commit] = self.refs.get(ref) or self.refs.get(MAIN)
        self.files[commit], self.refs[ref] = self.files.get(parent, {}) | files, commit
        return commit

    async def _run_git(self, process):
        words = process.command[process.command.index("git") + 1 :]
        while words[0] == "-c":
            del words[:2]
        try:
            process.write((await self._perform(process, words)).encode())
        except _FatalError as error:
            process.complain(f"fatal: {error}\n".encode())
            return 128
        await asyncio.sleep(_SECONDS.get(words[0], 0.002))
        return 0

    async def _fetch_refs(self, process, url):
        if await self.outage.refuses():
            raise _FatalError(f"unable to access '{url}': The requested URL returned error: 503")
        login = base64.b64decode(process.variables.get("GIT_CONFIG_VALUE_0", "").split(" ")[-1])
        if url.startswith("http") and login.decode().partition(":")[2] != self._token:
            raise _FatalError(f"could not read Username for '{url}': terminal prompts disabled")
        return {"HEAD": self.refs[MAIN], **dict(sorted(self.refs.items()))}

    async def _perform(self, process, words):
        tree = process.options["cwd"]
        origin, fetched = tree / ".git/origin", tree / ".git/FETCH_HEAD"
        match words:
            case ["ls-remote", *_]:
                self.polls += 1
                url, *patterns = words[words.index("--") + 1 :]
                refs = await self._fetch_refs(process, url)
                names = [name for name in refs if any(fnmatchcase(name, p) for p in patterns)]
                head = f"ref: {MAIN}\tHEAD\n" if "--symref" in words else ""
                return head + "".join(f"{refs[name]}\t{name}\n" for name in names)
            case ["init", *_]:
                origin.parent.mkdir(exist_ok=True)
            case ["remote", "add", "--", "origin", url]:
                origin.write_text(url)
            case ["fetch", *_, "origin", "--", ref]:
                if ref not in (refs := await self._fetch_refs(process, origin.read_text())):
                    raise _FatalError(f"couldn't find remote ref {ref}")
                fetched.write_text(refs[ref])
            case ["checkout", *_, "FETCH_HEAD"]:
                for name, text in self.files[fetched.read_text()].items():
                    (tree / name).write_text(text)
            case ["ls-files", "-z", "--", ":(attr:filter=lfs)"]:
                return ""
            case ["log", "-1", "--format=%H%x00%an%x00%s"]:
                return f"{fetched.read_text()}\0Tester\0change\n"
            case _:
                raise AssertionError(f"git {words} has no model")
        return ""
