"""The parts of tests/boot/kernels."""

from programs import load

# Loading tests/boot/run also puts the package `lab` of tests/cluster on the module path.
run = load("run")
