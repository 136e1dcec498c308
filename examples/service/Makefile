# SPDX-License-Identifier: Apache-2.0
# Needs cc and protobuf-c; on Debian: sudo apt install gcc protobuf-compiler protobuf-c-compiler libprotobuf-c-dev
LOCKSTEP ?= lockstep

bank.so: bank.c bank.proto
	$(LOCKSTEP) machine build $^ --out $@

test: bank.so
	$(LOCKSTEP) machine test bank.so bank.txt

.PHONY: test
