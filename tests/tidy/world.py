"""Finds code that reaches the machine past its event loop and its `proto.world.World`."""

import ast
import re

OUTSIDE = {
    "the machine's world itself": "proto/world.py proto/clock.py",
    "IDs, which are the only bytes from an ordinary rng": "proto/ids.py",
    "clients": "cli/ lab/ node/git/",
    "the commit of the program itself": "proto/version.py",
    "programs with processes of their own": """
        engine/build/contexts.py engine/build/events.py engine/build/handover.py
        engine/build/job.py engine/build/main.py worker/build/
        manager/controllers/certificates/acmeclient.py manager/controllers/certificates/dns01.py
        manager/controllers/certificates/program.py manager/controllers/s3/child.py
        manager/controllers/dnsnames/program.py manager/controllers/dnsnames/rfc2136.py
        node/install/ node/process/shutdown.py node/standin/program.py
        worker/backups/pump.py stack/templates/catalog.py
    """,
    "the data plane, which `node.main` creates and passes to the node": """
        overlay/ resolver/ node/reserves/ worker/history/ worker/images/ worker/proxy/
        worker/keptlogs/ worker/runtime/
    """,
    "the client of volume plugins, which are programs of the machine": """
        worker/volume/plugin_connection.py
    """,
}
"""What is not the control plane."""

_MACHINE = re.compile(
    r"""time\.(time|monotonic|perf_counter|process_time|thread_time|clock_gettime|sleep)(_ns)?
    |datetime\.(datetime|date)\.(now|utcnow|today)
    |random\.(?!Random$)\w+|secrets\.(?!compare_digest$)\w+|uuid\.uuid[14]|os\.(urandom|getrandom)
    |cryptography\..*\.(generate|generate_\w*key|random_serial_number)
    |socket\.(socketpair|fromfd|create_\w+|get\w+)|grpc\.(aio\.)?(server|(in)?secure_channel)
    |urllib\.request\.urlopen|requests\.\w+
    |_thread\.start_new_thread|multiprocessing\.\w+
    |subprocess\.(run|call|check_\w+|get\w*output)|asyncio\.(subprocess\.)?create_subprocess_\w+
    |os\.(system|popen|fork|spawn\w+|posix_spawnp?|killpg)""",
    re.VERBOSE,
)
# Also types, so that only a call counts.
_CLASSES = re.compile(
    r"""proto\.clock\.(System|Boot)Clock|socket\.socket|http\.client\.HTTPS?Connection
    |threading\.(Thread|Timer)|concurrent\.futures\.\w+Executor|disk\.jobthread\.JobThread
    |subprocess\.Popen|contextvars\.Context|proto\.world\.(enter_world|SecureRandom)""",
    re.VERBOSE,
)
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


def _list_imports(tree):
    imported = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            imported |= {a.asname or a.name: f"{node.module}.{a.name}" for a in node.names}
        elif isinstance(node, ast.Import):
            for alias in node.names:
                top = alias.name.partition(".")[0]
                imported[alias.asname or top] = alias.name if alias.asname else top
    return imported


def find_bypasses(source):
    """Return the lines and the names by which a module bypasses its world."""
    tree = ast.parse(source)
    imported = _list_imports(tree)

    def resolve(node):
        if isinstance(node, ast.Attribute):
            return (owner := resolve(node.value)) and f"{owner}.{node.attr}"
        return imported.get(node.id, "") if isinstance(node, ast.Name) else ""

    def visit(node, functions):
        if "proto.world.external" in map(resolve, getattr(node, "decorator_list", ())):
            return
        if name := _judge(node, resolve, functions):
            yield node.lineno, name
        for child in ast.iter_child_nodes(node):
            is_body = isinstance(node, _FUNCTIONS) and child is not node.args
            yield from visit(child, (*functions, node) if is_body else functions)

    return sorted(visit(tree, ()))


def _judge(node, resolve, functions):
    if isinstance(node, ast.Call):
        name = resolve(node.func)
        is_unseeded = name == "random.Random" and not node.args
        is_at_import = name == "proto.world.get_world" and not functions
        return name if _CLASSES.fullmatch(name) or is_unseeded or is_at_import else ""
    if isinstance(node, ast.Attribute) and node.attr == "randbytes":
        source = f"{ast.unparse(node.value)}: SecureRandom"
        is_secure = any(source in ast.unparse(function.args) for function in functions)
        return "" if is_secure else "randbytes without a SecureRandom"
    return name if _MACHINE.fullmatch(name := resolve(node)) else ""
