"""The rules. Each counts its chances to fire, and reports its violations, in `Findings`."""
