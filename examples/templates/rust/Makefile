# SPDX-License-Identifier: Apache-2.0
# Needs Cargo and protoc. Cargo knows what is out of date, so it always runs.
LOCKSTEP ?= lockstep

NAME.so:
	$(LOCKSTEP) machine build Cargo.toml --out $@

test: NAME.so
	cargo test
	$(LOCKSTEP) machine test NAME.so NAME.txt

.PHONY: NAME.so test
