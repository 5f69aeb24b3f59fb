#!/usr/bin/python3
"""Builds the image, and starts what the compose files describe. The step `pods` runs the Helm chart.

Usage, as root: containers.py DIST. There is no container engine here. Each container is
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

sys.dont_write_bytecode = True
from runtime import PASSWORD, UNSHARE, Container, create_network, run, stop_all

DIST = Path(sys.argv[1]).resolve()
WORK = DIST.with_name("containers")
CHART = next(DIST.glob("ochre-*.tgz"))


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
        yield Container([name], service["command"], service["environment"], files)


def check_chart():
    """The packed chart has all its files."""
    for mode in ("group", "single", "sentinel", "cluster"):
        words = [CHART, "--set", f"mode={mode},passwordSecret=a,nodeSecret=b,podMonitor=true,alertRules=true", "--set", "networkPolicy.enabled=true"]
        run("helm", "lint", "--strict", *words)
        assert "alert: OchreDown" in run("helm", "template", "db", *words)

    cluster = ["helm", "template", "db", CHART, "--set", "mode=cluster,passwordSecret=a,nodeSecret=b"]
    assert "any pod could join" in subprocess.run(cluster, capture_output=True, text=True).stderr
    for choice in ("tls.secret=c", "networkPolicy.enabled=false"):
        run(*cluster, "--set", choice)


def check_deployment(mode, sync):
    """A write survives the stop of its primary, which then returns at a new address."""
    containers = list(from_compose(mode, sync))
    jobs = [it for it in containers if "create" in it.names[0]]
    sentinels = [it for it in containers if "sentinel" in it.names[0]]
    servers = [it for it in containers if it not in jobs + sentinels]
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
    first.stop()
    if mode != "single":
        eventually("another server takes writes", lambda: any(it.cli("set {b}2 new") == "OK" for it in servers[1:]))
    first.start()
    eventually("it has the data", lambda: "kept" == first.cli("-c get b") == last.cli("-c get b"))
    eventually("it follows its successor", lambda: is_whole() and (mode == "single" or is_linked(first)))
    for server in servers:
        assert server.cli("config get appendonly").split()[1] == "yes"
        assert server.cli("config get appendfsync").split()[1] == ("always" if sync else "everysec")
    stop_all()


if "IS_INSIDE" not in os.environ:
    shutil.rmtree(WORK, ignore_errors=True)
    os.execvpe("unshare", UNSHARE + sys.argv, os.environ | {"IS_INSIDE": "1"})

check_chart()

create_network()
Container.work = WORK
Container.image, Container.settings = build_image()
check_command_lines()
check_limits()
print("The image works.", flush=True)
for mode, sync in [("single", 0), ("sentinel", 0), ("cluster", 0), ("sentinel", 1), ("cluster", 1)]:
    check_deployment(mode, sync)
    print(f"compose, {mode}, min-sync-replicas {sync}: works.", flush=True)
