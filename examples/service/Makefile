# SPDX-License-Identifier: Apache-2.0
# Needs a compiler and protobuf. `lockstep machine build` names any missing packages.
LOCKSTEP ?= lockstep

bank.so: bank.c bank.proto
	$(LOCKSTEP) machine build $^ --out $@

test: bank.so
	$(LOCKSTEP) machine test bank.so bank.txt

.PHONY: test
