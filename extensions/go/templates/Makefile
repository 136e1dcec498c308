# SPDX-License-Identifier: Apache-2.0
# Needs Go, a C compiler and protoc. Go has its own cache, so the plugin is always built.
export LOCKSTEP ?= lockstep

bank.so:
	$(LOCKSTEP) machine build bank.go bank.proto --out $@

test: bank.so
	$(LOCKSTEP) machine test bank.so bank.txt

.PHONY: bank.so test
