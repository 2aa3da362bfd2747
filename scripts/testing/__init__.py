"""What `make test`, `make test-system` and `make test-long` share."""
