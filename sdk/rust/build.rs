// SPDX-License-Identifier: Apache-2.0
//! Finds the runtime, liblockstep-machine.a: in `$LOCKSTEP_LIBDIR`, in the build directory of this crate's tree, or
//! where it is installed.

use std::{env, path::PathBuf, process::Command};

fn installed() -> Option<PathBuf> {
    let output = Command::new("pkg-config")
        .args(["--variable=libdir", "lockstep-machine"])
        .output()
        .ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().into())
}

fn main() {
    let in_tree = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../build/sdk");
    let configured = env::var_os("LOCKSTEP_LIBDIR").map(PathBuf::from);
    let directory = [configured, Some(in_tree), installed()]
        .into_iter()
        .flatten()
        .find(|directory| directory.join("liblockstep-machine.a").exists())
        .expect("there is no liblockstep-machine.a; install liblockstep-dev and pkg-config, or set LOCKSTEP_LIBDIR");

    println!("cargo:rustc-link-search=native={}", directory.display());
    println!("cargo:rerun-if-changed={}/liblockstep-machine.a", directory.display());
    println!("cargo:rerun-if-env-changed=LOCKSTEP_LIBDIR");
}
