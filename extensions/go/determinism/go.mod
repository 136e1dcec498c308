// SPDX-License-Identifier: Apache-2.0
module determinism

go 1.26.0
