// SPDX-License-Identifier: Apache-2.0
//! Finds the runtime, liblockstep-machine.a: in `$LOCKSTEP_LIBDIR`, in the build directory of this crate's tree, beside
//! the `lockstep` in `$PATH`, or through pkg-config. Only linking needs it, so `cargo check` works without it.

use std::{env, path::PathBuf, process::Command};

const LIBRARY: &str = "liblockstep-machine.a";

/// The places in a build directory, in the archive, and in a prefix, also on Debian and on Fedora.
fn beside_binary() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let binary = env::split_paths(&path)
        .filter_map(|directory| directory.join("lockstep").canonicalize().ok())
        .find(|file| file.is_file());

    let multiarch = format!("../lib/{}-linux-gnu", env::consts::ARCH);
    let places = ["sdk", "..", "../lib", &multiarch, "../lib64"];
    binary.map_or(Vec::new(), |file| places.map(|place| file.with_file_name(place)).into())
}

fn installed() -> Option<PathBuf> {
    let output = Command::new("pkg-config")
        .args(["--variable=libdir", "lockstep-machine"])
        .output()
        .ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().into())
}

fn main() {
    let configured = env::var_os("LOCKSTEP_LIBDIR").map(PathBuf::from);
    let in_tree = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../build/sdk");
    let found = configured
        .into_iter()
        .chain([in_tree])
        .chain(beside_binary())
        .chain(installed())
        .find(|directory| directory.join(LIBRARY).exists());

    match &found {
        Some(directory) => println!("cargo:rustc-link-search=native={}", directory.display()),
        None => println!(
            "cargo:warning=linking needs {LIBRARY}; install liblockstep-dev, add the bin directory of lockstep's \
             archive to PATH, or set LOCKSTEP_LIBDIR"
        ),
    }

    // Cargo runs this script again as long as the file is missing.
    let library = found.unwrap_or_default().join(LIBRARY);
    println!("cargo:rerun-if-changed={}", library.display());
    println!("cargo:rerun-if-env-changed=LOCKSTEP_LIBDIR");
}
