// SPDX-License-Identifier: Apache-2.0
//! Finds the runtime, liblockstep-machine.a: in `$LOCKSTEP_LIBDIR`, in the build folder of this crate's tree, or where it is installed.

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
    let folder = [env::var_os("LOCKSTEP_LIBDIR").map(PathBuf::from), Some(in_tree), installed()]
        .into_iter()
        .flatten()
        .find(|folder| folder.join("liblockstep-machine.a").exists())
        .expect("there is no liblockstep-machine.a; install liblockstep-dev and pkg-config, or set LOCKSTEP_LIBDIR to its folder");
    println!("cargo:rustc-link-search=native={}", folder.display());
    println!("cargo:rerun-if-changed={}/liblockstep-machine.a", folder.display());
    println!("cargo:rerun-if-env-changed=LOCKSTEP_LIBDIR");
}
