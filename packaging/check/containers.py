#!/usr/bin/python3
"""Builds the image, and starts what the compose files and the Helm chart describe.

Usage, as root: containers.py DIST. There is no container engine or Kubernetes here. Each container is
a process of the image's user, in the image's file system and a network namespace of its own.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import yaml

DIST = Path(sys.argv[1]).resolve()
WORK = DIST.with_name("containers")
PASSWORD = "open-sesame"


def run(*words, **options):
    words = [str(word) for word in words]
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def eventually(what, is_so):
    deadline = time.time() + 120
    while not is_so():
        assert time.time() < deadline, f"waited in vain until {what}; the logs are in {WORK}"
        time.sleep(0.2)


def build_image():
    """Returns the image's file system and its settings."""
    buildah = ["buildah", "--root", WORK / "storage", "--runroot", WORK / "run", "--storage-driver", "vfs"]
    run(*buildah, "build", "--quiet", "--isolation", "chroot", "--tag", "ochre", DIST / "image")
    settings = json.loads(run(*buildah, "inspect", "--type", "image", "ochre"))["OCIv1"]["config"]
    return Path(run(*buildah, "mount", run(*buildah, "from", "--pull-never", "ochre"))), settings


class Container:
    """Has a new address at each start, as a pod does. Its volume stays."""

    all = []
    addresses = 0

    def __init__(self, names, args, env=None, files=None):
        self.names, self.args, self.process, self.address = names, args, None, None
        self.env = dict(pair.split("=", 1) for pair in SETTINGS["Env"]) | (env or {})
        self.root = WORK / f"{len(Container.all)}-{names[0]}"
        run("cp", "-al", IMAGE, self.root)
        for path, text in (files or {}).items():
            (self.root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path[1:]).write_text(text)
        for name in ("dev", "proc"):
            run("mount", "--mkdir", "--bind", f"/{name}", self.root / name)
        Container.all.append(self)

    def connect(self):
        Container.addresses += 1
        self.network, self.address = f"n{Container.addresses}", f"10.9.0.{Container.addresses + 1}"
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "type", "veth", "peer", "eth0", "netns", self.network)
        run("ip", "link", "set", self.network, "up", "master", "switch")
        run("ip", "-n", self.network, "-batch", "-", input=f"link set lo up\nlink set eth0 up\naddr add {self.address}/24 dev eth0\n")
        hosts = "".join(f"{it.address} {' '.join(it.names)}\n" for it in Container.all if it.address)
        for it in Container.all:
            (it.root / "etc/hosts").write_text("127.0.0.1 localhost\n" + hosts)

    def command(self, words):
        user, group = SETTINGS["User"].split(":")
        place = [f"--root={self.root}", f"--wd={SETTINGS['WorkingDir']}", f"--setuid={user}", f"--setgid={group}"]
        return [shutil.which("nsenter"), f"--net=/run/netns/{self.network}", shutil.which("unshare"), "--cgroup", *place, *words]

    def start(self):
        self.connect()
        with open(f"{self.root}.log", "a") as log:
            words = self.command(SETTINGS["Entrypoint"] + (self.args or SETTINGS["Cmd"]))
            self.process = subprocess.Popen(words, env=self.env, stdout=log, stderr=log)
        return self

    def execute(self, words):
        return subprocess.run(self.command(words), env=self.env, capture_output=True, text=True)

    def cli(self, line):
        return self.execute(["ochre-cli", *line.split()]).stdout.strip()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(120) == 0, self.root
        run("ip", "link", "delete", self.network)
        self.address = None

    def probe(self, path):
        with_curl = ["curl", "--noproxy", "*", "--fail", "--silent", f"http://{self.address}:9121{path}"]
        return subprocess.run(with_curl, stdout=subprocess.DEVNULL).returncode == 0


def stop_all():
    for container in Container.all:
        if container.address:
            container.process.kill()
            container.address = None


def check_command_lines():
    """The command lines and the volume of the official Redis image."""
    files = {"/usr/local/etc/redis/redis.conf": "maxmemory 99mb\n"}
    for line in ["", "--maxmemory 99mb", "redis-server --maxmemory 99mb", "/usr/local/etc/redis/redis.conf"]:
        server = Container(["cache"], line.split(), files=files).start()
        eventually("it answers", lambda: server.cli("-h cache set kept yes") == "OK")
        assert server.cli("config get maxmemory").split()[1] == str(99 << 20 if line else 0)
        assert "Uid:\t999\t" in Path(f"/proc/{server.process.pid}/status").read_text()
        server.stop()
        server.start()
        eventually("SIGTERM has saved", lambda: server.execute(["redis-cli", "get", "kept"]).stdout == "yes\n")
        server.stop()


def check_limits():
    """The server sees the limits of its control group, in the files of cgroup v1 and v2."""
    files = {"cgroup.controllers": "cpu memory", "cpu.max": "100000 100000", "memory.max": 200 << 20}
    if ":cpu" in Path("/proc/self/cgroup").read_text():
        files = {"cpu/cpu.cfs_quota_us": 100000, "cpu/cpu.cfs_period_us": 100000, "memory/memory.limit_in_bytes": 200 << 20}
    files = {f"/sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()}
    for limits, loops in [({}, min(len(os.sched_getaffinity(0)), 8)), (files, 1)]:
        server = Container(["limited"], ["--maxmemory", "199mb"], files=limits).start()
        eventually("it answers", lambda: server.cli("ping") == "PONG")
        assert server.cli("config get io-threads").split()[1] == str(loops)
        server.stop()
        assert ("may use only 200 MB" in Path(f"{server.root}.log").read_text()) == bool(limits)


def from_compose(mode, sync):
    file = DIST / f"image/{mode}.yaml"
    words = ["docker-compose", "--file", file, "--profile", "once", "config", "--format", "json"]
    model = json.loads(run(*words, env=os.environ | {"OCHRE_PASSWORD": PASSWORD, "OCHRE_SYNC": str(sync)}))
    for name, service in model["services"].items():
        files = {it["target"]: model["configs"][it["source"]]["content"] for it in service.get("configs", [])}
        yield Container([name], service["command"], service["environment"], files), {}


def from_helm(mode, sync):
    chart, values = next(DIST.glob("ochre-*.tgz")), ["--set", f"mode={mode},passwordSecret=secret,podMonitor=true"]
    values += ["--set", f"minSyncReplicas={sync}"]
    run("helm", "lint", "--strict", chart, *values)
    objects = [it for it in yaml.safe_load_all(run("helm", "template", "db", chart, *values)) if it]
    files = {f"/etc/ochre/{name}": text for it in objects if it["kind"] == "ConfigMap" for name, text in it["data"].items()}
    for it in (it for it in objects if it["kind"] in ("StatefulSet", "Job")):
        group, (spec,) = it["metadata"]["name"], it["spec"]["template"]["spec"]["containers"]
        for index in range(it["spec"].get("replicas", 1)):
            pod, env = f"{group}-{index}", {}
            expand = lambda text: re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], text)
            for variable in spec["env"]:
                source = variable.get("valueFrom", {})
                env[variable["name"]] = pod if "fieldRef" in source else PASSWORD if source else expand(variable["value"])
            names = [f"{pod}.{group}.default.svc.cluster.local", group]
            yield Container(names, [expand(word) for word in spec["args"]], env, files), spec


def check_deployment(mode, sync, parts):
    """A write survives the stop of its primary, which then returns at a new address."""
    specs = dict(parts)
    jobs = [it for it in specs if "create" in it.names[0]]
    sentinels = [it for it in specs if "sentinel" in it.names[0]]
    servers = [it for it in specs if it not in jobs + sentinels]
    # The order in which pods start is not known, so the hardest one is taken.
    for container in sentinels + servers[::-1]:
        container.start()
    eventually("all answer", lambda: all(it.cli("ping") == "PONG" for it in servers))
    for job in jobs:
        assert job.start().process.wait(120) == 0, job.root
    first, last = servers[0], servers[-1]
    # The key b is in the first third of the slots.
    eventually("it takes writes", lambda: first.cli("set b kept") == "OK")
    assert ("sync_state:leader" in first.cli("info replication")) == bool(sync)
    is_linked = lambda it: "master_link_status:up" in it.cli("info replication")
    replicas = {"single": 0, "sentinel": 2, "cluster": len(servers) - 3}[mode]
    is_whole = lambda: sum(map(is_linked, servers)) == replicas
    eventually("the replicas follow", is_whole)
    is_known = lambda it: re.search(r"slaves=2,sentinels=3", it.cli("-p 26379 info sentinel"))
    eventually("the sentinels know all", lambda: all(map(is_known, sentinels)))
    for container in (it for it in servers + sentinels if specs[it]):
        for probe in ("livenessProbe", "readinessProbe"):
            eventually(probe, lambda: container.probe(specs[container][probe]["httpGet"]["path"]))
    if "lifecycle" in specs[first]:
        hook = lambda: first.execute(specs[first]["lifecycle"]["preStop"]["exec"]["command"]).stdout
        eventually("the hand-over has ended", lambda: "The new primary is" in hook())
    first.stop()
    if mode != "single":
        eventually("another server takes writes", lambda: any(it.cli("set {b}2 new") == "OK" for it in servers[1:]))
    first.start()
    eventually("it has the data", lambda: "kept" == first.cli("-c get b") == last.cli("-c get b"))
    eventually("it follows its successor", lambda: is_whole() and (mode == "single" or is_linked(first)))
    stop_all()


if "IS_INSIDE" not in os.environ:
    shutil.rmtree(WORK, ignore_errors=True)
    # All processes, networks and mounts end with these namespaces.
    inside = ["unshare", "--net", "--mount-proc", "--pid", "--fork", "--kill-child", *sys.argv]
    os.execvpe("unshare", inside, os.environ | {"IS_INSIDE": "1"})

os.makedirs("/run/netns", exist_ok=True)
run("mount", "-t", "tmpfs", "networks", "/run/netns")
run("ip", "-batch", "-", input="link add switch type bridge\naddr add 10.9.0.1/24 dev switch\nlink set switch up\n")
IMAGE, SETTINGS = build_image()
check_command_lines()
check_limits()
print("The image works.", flush=True)
for mode, sync in [("single", 0), ("sentinel", 0), ("cluster", 0), ("sentinel", 1), ("cluster", 1)]:
    for source in (from_compose, from_helm):
        check_deployment(mode, sync, source(mode, sync))
        print(f"{source.__name__[5:]}, {mode}, min-sync-replicas {sync}: works.", flush=True)
