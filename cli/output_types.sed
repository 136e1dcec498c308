# SPDX-License-Identifier: Apache-2.0
# For each message of output.proto, give OUTPUT() the name of its descriptor: DeadLetter has output__dead_letter__descriptor.
/^message /{
    s/^message (\w+).*/\1/
    h
    s/\B[A-Z]/_&/g
    H
    x
    s/(.*)\n(.*)/#define OUTPUT_TYPE_\1 output__\L\2__descriptor/p
}
