"""Random histories of many maintenance windows on real nodes, with a checker that knows the truth. See README.md."""
