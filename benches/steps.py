"""Builds `steps.rs`, which carries out one verb of the agent or the executor, for the benches that measure it."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[1]


def build() -> Path:
    """The program that carries out one verb, optimized."""
    subprocess.run(["scripts/as-user", "make", "--silent", "example-steps"], cwd=REPOSITORY, check=True)
    return REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "release/examples/steps"
