"""Stand-ins for official images: real programs behind the scripts in `entrypoints`."""

import posixpath
import subprocess
import tarfile
from functools import partial
from pathlib import Path

from lab.image import make_rootfs_tar
from tests.long.application.images import make_image
from tests.long.machines.environments import conda_program
from tests.support.databases import images as official

_NGINX_CONF = """user nginx;
error_log stderr;
events {}
http { access_log off; include /etc/nginx/conf.d/*.conf; }
"""
_PHP_INI = "extension=mysqlnd\nextension=mysqli\nextension=ctype\ndisplay_errors=stderr\n"


def _write_debian(archive, name, packages, user, *, files=None, folders=()):
    script = Path(__file__).with_name("entrypoints").joinpath(f"{name}.sh").read_text()
    programs = {"entrypoint.sh": script, **(files or {})}
    make_image(archive, packages, programs=programs, users=dict([user]))
    with tarfile.open(archive, "a") as tar:
        for path in folders:
            entry = tarfile.TarInfo(f"./{path}")
            entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, 0o755, user[1], user[1]
            tar.addfile(entry)
    return ['ENTRYPOINT ["/entrypoint.sh"]', "ENV PATH=/usr/sbin:/usr/bin:/bin"]


def _write_nginx(archive):
    files = {"etc/nginx/nginx.conf": _NGINX_CONF, "etc/nginx/conf.d/default.conf": ""}
    changes = _write_debian(
        archive, "nginx", ["nginx", "gettext-base"], ("nginx", 101), files=files
    )
    return [*changes, "STOPSIGNAL SIGQUIT"]


def _write_redis(archive):
    changes = _write_debian(archive, "redis", ["redis-server"], ("redis", 999), folders=["data"])
    return [*changes, "VOLUME /data", "WORKDIR /data"]


def _write_mosquitto(archive):
    folders = ["mosquitto", "mosquitto/config", "mosquitto/data", "mosquitto/log"]
    packages = ["mosquitto", "mosquitto-clients"]
    changes = _write_debian(archive, "mosquitto", packages, ("mosquitto", 1883), folders=folders)
    return [*changes, "VOLUME /mosquitto/data /mosquitto/log"]


def _give_to_web_server(entry):
    entry.uid = entry.gid = 33
    entry.uname = entry.gname = "www-data"
    return None if entry.issym() or entry.name.endswith("/wp-config.php") else entry


def _write_wordpress(archive):
    """Take only WordPress's own package: those that it links to serve its editor and its mail."""
    changes = _write_debian(
        *(archive, "wordpress", ["php8.2-cli", "php8.2-mysql"], ("www-data", 33)),
        files={"etc/php/8.2/cli/php.ini": _PHP_INI},
        folders=["var/www/html"],
    )
    folder = archive.with_suffix("")
    folder.mkdir()
    script = "apt-get download -q wordpress; dpkg-deb -x wordpress_*.deb ."
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, capture_output=True)
    with tarfile.open(archive, "a") as tar:
        tar.add(folder / "usr/share/wordpress", "./usr/src/wordpress", filter=_give_to_web_server)
    return [*changes, "VOLUME /var/www/html", "WORKDIR /var/www/html", "STOPSIGNAL SIGINT"]


def _write_traefik(archive):
    make_rootfs_tar(archive)
    with tarfile.open(archive, "a") as tar:
        tar.add(conda_program("traefik").resolve(), "traefik")
        for loader in Path("/").glob("lib*/ld-linux*.so*"):
            tar.add(loader.resolve(), str(loader))
    return ['ENTRYPOINT ["/traefik"]']


def _write_busybox(archive):
    make_rootfs_tar(archive)
    return ['CMD ["httpd", "-f", "-h", "/www"]', "STOPSIGNAL SIGKILL"]


def _write_database(image, archive):
    words = official.write_image(image, archive)
    return [word.removeprefix("--change=") for word in words if word.startswith("--change=")]


_WRITERS = {
    "busybox:1": _write_busybox,
    "mariadb:10": partial(_write_database, official.MARIADB),
    "mosquitto:2": _write_mosquitto,
    "nginx:1": _write_nginx,
    "postgres:15": partial(_write_database, official.POSTGRES_15),
    "redis:7": _write_redis,
    "traefik:3": _write_traefik,
    "wordpress:6": _write_wordpress,
}


def write_image(name, archive):
    """Write an image's files, each once as Docker demands; return the changes for its import."""
    draft = archive.with_suffix(".draft")
    changes = _WRITERS[name](draft)
    with tarfile.open(draft) as source, tarfile.open(archive, "w") as target:
        for entry in {posixpath.normpath(f"./{e.name}"): e for e in source}.values():
            target.addfile(entry, source.extractfile(entry) if entry.isreg() else None)
    draft.unlink()
    return changes
