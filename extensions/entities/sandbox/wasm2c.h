/* SPDX-License-Identifier: Apache-2.0 */
/* wasm2c.h - the names that wasm2c gives to the guest's exports and imports. wabt 1.0.33 changed their spelling;
 * build.sh detects which one the generated code has. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_SANDBOX_WASM2C_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_SANDBOX_WASM2C_H

#include "extensions/entities/sandbox/module.h" /* made by wasm2c */

#ifdef WASM2C_HAS_W2C_NAMES
#define GUEST_INSTANCE           w2c_guest
#define GUEST_INSTANTIATE(guest) wasm2c_guest_instantiate(guest, NULL)
#define EXPORTED(name, ...)      w2c_guest_##name(&sandbox.guest, ##__VA_ARGS__)
#define IMPORTED(name, ...)      w2c_lockstep_##name(struct w2c_lockstep *unused, ##__VA_ARGS__)
#else
#define GUEST_INSTANCE           Z_guest_instance_t
#define GUEST_INSTANTIATE(guest) (Z_guest_init_module(), Z_guest_instantiate(guest, NULL))
#define EXPORTED(name, ...)      Z_guestZ_##name(&sandbox.guest, ##__VA_ARGS__)
#define IMPORTED(name, ...)      Z_lockstepZ_##name(struct Z_lockstep_instance_t *unused, ##__VA_ARGS__)
#endif

#endif
