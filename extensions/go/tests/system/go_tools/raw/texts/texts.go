// SPDX-License-Identifier: Apache-2.0

// Package texts is imported by the plugin, but not by its test.
package texts

const Refusal = "not today"
