"""Runs redis-py's own tests of the commands of Redis 8.10 and 8.12. Usage: redis_py_newer.py PORT

Those tests skip a server that reports 8.8. So this file is also a plugin of pytest, which lifts that gate.
"""

import os
import sys

import pytest

from redis_py_suite import SOURCE, download

FILES = ["commands", "himport_integration", "timeseries", "search", "bloom"]
WANTED = """bitrangeintarray sexpire spexpire spersist sttl saddex set_member_expiration bless zmove max_count max_size
    himport test_read exclude_empty query_label nrange nrevrange aliaslist collect sq8""".split()
# docs/compatibility.md lists these as missing.
MISSING = ["native_bitmap", "cms_cell_size"]


@pytest.hookimpl(trylast=True)
def pytest_sessionstart(session):
    info = session.config.REDIS_INFO
    info["version"] = "8.12.0"
    for module in info["modules"]:
        module["ver"] = 81200


def pytest_sessionfinish(session):
    passed = session.config.pluginmanager.get_plugin("terminalreporter").stats.get("passed", [])
    if len(passed) < 200:
        print("too few tests passed to say anything")
        session.exitstatus = 1


if __name__ == "__main__":
    download()
    os.chdir(SOURCE)
    url = f"redis://127.0.0.1:{sys.argv[1]}/0"
    files = [f"tests/{folder}test_{name}.py" for name in FILES for folder in ("", "test_asyncio/")]
    selection = f"({' or '.join(WANTED)}) and not ({' or '.join(MISSING)})"
    options = ["--redis-url", url, "--redis-mod-url", url, "--timeout=120", "--tb=short", "-q", "-k", selection]
    sys.exit(pytest.main([*options, *files], plugins=[sys.modules[__name__]]))
