/* SPDX-License-Identifier: Apache-2.0 */
/* For GNU ld: leaves out the debug information of a static libstdc++, which can be several times as large as a plugin. */
SECTIONS { /DISCARD/ : { *libstdc++.a:*(.debug_*) } } INSERT AFTER .comment
