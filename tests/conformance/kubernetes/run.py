#!/usr/bin/python3
"""Takes the Helm chart through its first month on a real Kubernetes: R9.6. Needs root; `cargo xtask ci pods` runs it.

Each mode is installed under "restricted" Pod Security and a ResourceQuota, and clients write to it throughout.
An event fails if a release does not become whole by itself, or loses a write that it must keep. The output is a
table of the longest times without writes. All releases share the cores, so name one to measure it. On two slow
cores they starve each other into timeouts, so run a few at a time with `--releases`.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
import images
from cluster import CONTROL, Kubernetes, eventually, spawn
from events import EVENTS, RELEASES
from machine import Sandbox, confine, settings

# A crash may lose what was acknowledged for this many seconds before it, unless the replication is synchronous.
LAST_SECONDS = 2
# A planned event stops a group's writes for about a second. After this many, it has waited for DNS or for a timeout.
PLANNED_SECONDS = 10


def judge(release, event, action, start):
    """Takes a release through an event. Returns its cell of the table, and whether it has passed."""
    try:
        if action:
            action(release)
        release.await_whole()
        gap = max(it.longest_gap(start) for it in release.writers)

        lost = [when for writer in release.writers for when in eventually("it reads", lambda: [writer.newly_lost()])[0]]
        may_lose = event.is_crash and (not release.is_synchronous or release.is_cache)
        assert all(may_lose and when > start - LAST_SECONDS for when in lost), f"{len(lost)} acknowledged writes are lost"
        is_planned = not event.is_crash and event.name not in ["install", "restore"]
        assert gap < PLANNED_SECONDS or not (is_planned and release.mode == "group"), f"no write for {gap:.0f} s"
        return f"{gap:.1f}" + (f" ({len(lost)} lost)" if lost else ""), True
    except Exception:
        print(f"{time.strftime('%T', time.gmtime())} {release.name}, {event.name}: {traceback.format_exc(-3)}", file=sys.stderr, flush=True)
        return "FAILED", False


def run_events(kubernetes, releases, events):
    """Prints a row for each event. A release that has failed takes no further part. Returns whether none has."""
    names, running = [it.name for it in releases], list(releases)
    print(f"| seconds without writes | {' | '.join(names)} | the event took |\n|---|{'--:|' * (len(names) + 1)}", flush=True)

    for event in events:
        struck, start = [it for it in running if event.applies(it)], time.monotonic()
        if not struck:
            continue

        with open(kubernetes.work / "events.log", "a") as log:
            print(time.strftime("%T", time.gmtime()), event.name, file=log)
        action = event.prepare(kubernetes, struck)
        with ThreadPoolExecutor(len(struck)) as pool:
            results = dict(zip((it.name for it in struck), pool.map(lambda it: judge(it, event, action, start), struck)))

        cells = [results[name][0] if name in results else "" for name in names]
        print(f"| {event.name.replace('_', ' ')} | {' | '.join(cells)} | {time.monotonic() - start:.0f} |", flush=True)
        running = [it for it in running if results.get(it.name, ("", True))[1]]
        if "dns_cache" in event.name:
            kubernetes.set_dns_cache(5)
    return len(running) == len(releases)


def start_bucket(directory):
    spawn(directory, "moto_server", "-H", CONTROL, "-p", 9000)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    eventually("the bucket exists", lambda: opener.open(urllib.request.Request(f"http://{CONTROL}:9000/backups", method="PUT")))


def run_inside(work, options):
    confine(work)
    files = [images.pause(work / "images/pause"), images.ochre(work / "images/ochre", options.server, options.cli)]
    kubernetes = Kubernetes(work, files)
    start_bucket(kubernetes.directory)

    releases = [kind(work, name, values) for name, (kind, values) in RELEASES.items() if name in options.releases]
    events = [it for it in EVENTS if it.name in ["install", *options.events]]
    has_passed = run_events(kubernetes, releases, events)

    if options.stay:
        print(f"The cluster stays, with the image ochre:1. Enter it with {work}/enter COMMAND.", flush=True)
        time.sleep(24 * 3600)
    return 0 if has_passed else 1


def run_outside():
    work, before = Path(tempfile.mkdtemp(prefix="ochre-kubernetes-")), settings()
    own = {"OCHRE_KUBERNETES": str(work), "KUBECONFIG": str(work / "kubeconfig"), "HOME": str(work), "TMPDIR": str(work)}
    environment = own | {"PATH": os.environ["PATH"], "PYTHONDONTWRITEBYTECODE": "1"}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    sandbox = Sandbox(work.name, [sys.executable, *sys.argv], env=environment)
    variables = " ".join(f"{name}='{value}'" for name, value in environment.items())
    (work / "enter").write_text(f'#!/bin/sh\nexec env {variables} nsenter --all --target "$(pgrep -P {sandbox.process.pid})" "$@"\n')
    (work / "enter").chmod(0o755)

    code = 1
    try:
        code = sandbox.process.wait()
    finally:
        sandbox.end()
        assert settings() == before, "the test has changed the machine"
        if code:
            print(f"The logs are in {work}.", file=sys.stderr)
        else:
            shutil.rmtree(work)
    return code


def main():
    path = lambda text: Path(text).resolve()
    names = [it.name for it in EVENTS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=path, help="ochre-server, with the feature object-stores")
    parser.add_argument("cli", type=path, help="ochre-cli")
    parser.add_argument("--releases", nargs="*", choices=RELEASES, default=RELEASES)
    parser.add_argument("--events", nargs="*", choices=names, default=names)
    parser.add_argument("--stay", action="store_true", help="keep the cluster running afterwards, until Ctrl-C")
    options = parser.parse_args()

    work = os.environ.get("OCHRE_KUBERNETES")
    return run_inside(Path(work), options) if work else run_outside()


if __name__ == "__main__":
    sys.exit(main())
