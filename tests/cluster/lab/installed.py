"""The package under test, installed once for all the nodes of a run.

Installing it costs several times as much as a boot. So dpkg installs it on each base once, with nothing running, as
an image builder would. What dpkg wrote is a layer between the base and each node's own disk.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from . import host

# Names the folder of the layers to the programs that run single scenarios.
SHARED = "LOCKKEEPER_LAB_LAYERS"
# The mounts end with their namespace.
INSTALL = """
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount -t proc proc root/proc
mount -t tmpfs tmpfs root/run
cp "$2" root/run/package.deb
chroot root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin dpkg --force-unsafe-io --install /run/package.deb
# apt walks its whole hash table in each call, and the usual size is for a whole distribution.
echo 'APT::Cache-HashTableSize "1021";' > root/etc/apt/apt.conf.d/10lab-size
# Without apt-utils, this hook starts Perl only to say that it does nothing.
rm -f root/etc/apt/apt.conf.d/70debconf
"""


@contextlib.contextmanager
def shared() -> Iterator[None]:
    """Labs that begin inside the block share their layers, also those of child processes."""
    if SHARED in os.environ:
        yield
        return
    with contextlib.closing(host.Run()) as run:
        os.environ[SHARED] = str(run.dir)
        try:
            yield
        finally:
            del os.environ[SHARED]


def layer(run: host.Run, base: Path, deb: Path) -> Path:
    """The layer with `deb` over `base`. The first lab that asks makes it."""
    folder = Path(os.environ.get(SHARED, run.dir))
    target = folder / f"{deb.stem}-on-{base.name}"
    with open(f"{target}.lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.is_dir():
            with tempfile.TemporaryDirectory(dir=folder) as work:
                host.command("unshare", "--mount", "--net", "sh", "-ec", INSTALL, "sh", base, deb, cwd=work, timeout=300)
                (Path(work) / "upper").rename(target)
    return target
