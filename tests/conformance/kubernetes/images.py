"""Container images as tar files in Docker's format, without a container engine."""

import hashlib
import json
import re
import shutil
from pathlib import Path

from machine import run

CONTAINERFILE = Path(__file__).resolve().parents[3] / "packaging/container/Containerfile"
PAUSE = "#include <signal.h>\n#include <unistd.h>\nint main() { signal(SIGTERM, _exit); for (;;) pause(); }"


def pack(directory, tags, settings):
    """Makes an image of one layer from `directory`/root. Returns its file."""
    run("tar", "-C", directory / "root", "-cf", directory / "layer.tar", ".")
    layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256((directory / "layer.tar").read_bytes()).hexdigest()]}
    architecture = run("dpkg", "--print-architecture").strip()

    (directory / "config.json").write_text(json.dumps({"os": "linux", "architecture": architecture, "config": settings, "rootfs": layers}))
    (directory / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": tags, "Layers": ["layer.tar"]}]))
    run("tar", "-C", directory, "-cf", directory / "image.tar", "manifest.json", "config.json", "layer.tar")
    return directory / "image.tar"


def pause(directory):
    """The first process of each pod."""
    (directory / "root").mkdir(parents=True)
    run("cc", "-static", "-x", "c", "-o", directory / "root/pause", "-", input=PAUSE)
    return pack(directory, ["pause:1"], {"Entrypoint": ["/pause"], "User": "65535"})


def ochre(directory, server, cli):
    """The image of the container file, as ochre:1 and ochre:2. These programs are not static, so it has their libraries."""
    root = directory / "root"
    for name in ("usr/local/bin", "data"):
        (root / name).mkdir(parents=True)
    for program, name in ((server, "ochre-server"), (cli, "ochre-cli")):
        run("strip", "--strip-debug", "-o", root / "usr/local/bin" / name, program)
    for name in ("ochre-entrypoint", "ochre-sentinel"):
        (root / "usr/local/bin" / name).symlink_to("ochre-server")

    # The image has no cache of library paths, so a library such as a newer GCC's must be in a default directory.
    needed = run("ldd", server)
    files = {f"/lib/{name}": path for name, path in re.findall(r"(\S+) => (/\S+) \(", needed)}
    loader = re.search(r"^\s*(/\S+) ", needed, re.MULTILINE)[1]
    files |= {path: path for path in (loader, "/etc/ssl/certs/ca-certificates.crt")}
    for place, path in files.items():
        (root / place[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, root / place[1:])

    # Otherwise a missing library would show only after minutes, as pods that never get ready.
    for name in ("ochre-server", "ochre-cli"):
        run("chroot", root, f"/usr/local/bin/{name}", "--version")

    lines = dict(line.split(" ", 1) for line in CONTAINERFILE.read_text().splitlines())
    settings = {"User": lines["USER"], "Env": lines["ENV"].split(), "WorkingDir": lines["WORKDIR"]}
    settings |= {"Entrypoint": json.loads(lines["ENTRYPOINT"]), "Cmd": json.loads(lines["CMD"])}
    return pack(directory, ["ochre:1", "ochre:2"], settings)
