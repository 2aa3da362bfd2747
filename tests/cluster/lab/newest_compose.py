"""conda-forge's newest Compose, for what Debian's does not have yet."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from . import host

# Docker prefers it to Debian's.
PLUGIN = "/usr/local/lib/docker/cli-plugins/docker-compose"


def newest_compose() -> bytes | None:
    if not shutil.which("micromamba"):
        return None
    with tempfile.TemporaryDirectory() as folder:
        options = ["--root-prefix", folder, "--prefix", f"{folder}/env", "--override-channels", "--channel", "conda-forge"]
        host.command("env", f"HOME={folder}", "micromamba", "create", "--quiet", "--yes", *options, "docker-compose", timeout=600)
        return Path(folder, "env/bin/docker-compose").read_bytes()
