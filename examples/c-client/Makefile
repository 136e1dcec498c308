# SPDX-License-Identifier: Apache-2.0
CFLAGS ?= -O2 -g -Wall -Wextra
PKG_CONFIG ?= pkg-config

LOCKSTEP_CFLAGS := $(shell $(PKG_CONFIG) --cflags lockstep-client)
LOCKSTEP_LIBS := $(shell $(PKG_CONFIG) --libs lockstep-client)

# If the library is not in a system directory, record its location in the binary.
RPATH := $(patsubst -L%,-Xlinker -rpath=%,$(filter -L%,$(LOCKSTEP_LIBS)))

visits: visits.c
	$(CC) $(CPPFLAGS) $(CFLAGS) $(LOCKSTEP_CFLAGS) $< -o $@ $(LDFLAGS) $(LOCKSTEP_LIBS) $(RPATH)

clean:
	$(RM) visits

.PHONY: clean
