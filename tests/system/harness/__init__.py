# SPDX-License-Identifier: Apache-2.0
"""Shared code of the system tests: clusters of real processes, a load that records every outcome, and the history
checker."""
