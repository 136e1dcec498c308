#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a million commands for ledger.c. Four of them are ann's.
awk 'BEGIN {
    ann[1000] = "100 from bank to ann"; ann[100000] = "30 from ann to bob"
    ann[200000] = "25 from ann to ann"; ann[900000] = "10 from bob to ann"
    for (i = 1; i <= 1000000; i++)
        print "move " (i in ann ? ann[i] : i % 97 " from c" i % 1000 " to d" i % 997)
}'
