"""Builds the Rust test programs, and assigns each of their tests to exactly one suite."""

from __future__ import annotations

import json
import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from .parts import Part, require

TEST, SYSTEM, LONG = "test", "test-system", "test-long"
# Whole test programs that need root. In other programs, such tests are in a module `as_root`.
ROOT_PROGRAMS = ("lock_faults", "packages")
# The searches of `models` that take more than a few seconds, by the beginning of their names.
SLOW_MODELS = (
    "core_model::scopes::",
    "core_model::kernel_scopes::",
    "core_model::quarantine_scopes::",
    "core_model::surfaces::",
    "core_properties::",
    "lock_model::",
    "turn_model::",
)
# `make test-models` runs them. The system tests have similar searches with fewer nodes or faults.
SLOWEST_MODELS = (
    "core_model::kernel_scopes::bad_kernel_starts_on_only_one_of_two_nodes",
    "core_model::quarantine_scopes::bad_release_reaches_no_second_node_after_a_resume",
    "core_model::quarantine_scopes::bad_release_reaches_only_one_node_of_a_group_that_goes_on",
    "core_model::quarantine_scopes::third_node_does_not_install_what_two_slots_have_tried",
    "core_model::scopes::bad_image_reaches_only_one_of_two_nodes",
    "core_model::scopes::bad_release_reaches_only_one_of_three_nodes",
    "core_model::scopes::three_nodes_survive_one_fault",
    "core_model::scopes::three_nodes_with_two_slots_are_never_all_down",
    "core_model::scopes::two_nodes_roll_back_on_request_one_at_a_time",
    "core_model::scopes::two_nodes_survive_admin_interventions",
    "lock_model::three_nodes_in_two_groups_share_the_slots",
)
# `make test-long`, and `cargo test` by itself, go through a thousand rounds and search the models deeper.
SHORTER = {"LOCK_FAULTS_ROUNDS": "120", "MODEL_QUICK": "1"}
# With a fixed seed a failure repeats, so it need not be saved in the source tree. `make test-models` takes new seeds.
SEEDED = {"PROPTEST_RNG_SEED": "1", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1"}


def suite_of(program: str, test: str) -> str:
    """Returns the make target that runs a test."""
    if program == "models" and test in SLOWEST_MODELS:
        return LONG
    needs_root = program in ROOT_PROGRAMS or "as_root" in test.split("::")[:-1]
    return SYSTEM if needs_root or (program == "models" and test.startswith(SLOW_MODELS)) else TEST


@dataclass(frozen=True)
class Program:
    """A built test program, with the names of all its tests."""

    name: str
    executable: Path
    crate: Path
    tests: list[str]

    def tests_of(self, suite: str) -> list[str]:
        return [test for test in self.tests if suite_of(self.name, test) == suite]

    def part(self, suite: str, threads: int | None = None, niceness: int = 0) -> Part:
        """Returns the part that runs this program's tests of `suite` as cargo would. It fails unless each of them passes."""
        tests = self.tests_of(suite)
        command = ["nice", f"-n{niceness}", self.executable, *([f"--test-threads={threads}"] if threads else []), "--exact", *tests]
        # Only root has apparmor_parser, nginx and haproxy in its path.
        env = SHORTER | SEEDED | {"CARGO_MANIFEST_DIR": str(self.crate), "PATH": f"{os.environ['PATH']}:/usr/sbin"}
        return Part(self.name, command, self.crate, env, expected=f"test result: ok. {len(tests)} passed; 0 failed; 0 ignored;")


def build() -> list[Program]:
    """Builds all targets with clippy's lints, and returns the test programs."""
    print("== building and linting", flush=True)
    cargo = ["cargo", "test", "--locked", "--no-run", "--all-targets", "--message-format=json-render-diagnostics"]
    programs = []
    for line in require("scripts/as-user", "scripts/test-env", *cargo).splitlines():
        message = json.loads(line)
        if message.get("executable") and message["profile"]["test"] and message["target"]["test"]:
            target = message["target"]
            name = target["name"] if target["kind"] == ["test"] else f"{target['kind'][0]}-{target['name']}"
            listing = require(message["executable"], "--list", "--format=terse").splitlines()
            tests = [entry.removesuffix(": test") for entry in listing]
            programs.append(Program(name, Path(message["executable"]), Path(message["manifest_path"]).parent, tests))
    return sorted(programs, key=lambda program: program.name)


def counts(programs: list[Program]) -> str:
    """Says how many tests each suite has."""
    count = Counter(suite_of(program.name, test) for program in programs for test in program.tests)
    return f"{count.total()} Rust tests: " + ", ".join(f"{count[suite]} in make {suite}" for suite in (TEST, SYSTEM, LONG))
