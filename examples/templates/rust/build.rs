// SPDX-License-Identifier: Apache-2.0
// Generates the messages and the descriptors. It needs protoc.
use std::{env, fs, io, path::Path};

const ROOT: &str = "."; // the paths of PROTOS and of their imports start here
const PROTOS: &[&str] = &["NAME.proto"];

fn main() -> io::Result<()> {
    // Keep the server's libraries from replacing a #[no_mangle] function of this crate or of its dependencies.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-Bsymbolic");

    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    prost_build::Config::new()
        .btree_map(["."]) // the order of a HashMap would differ between replicas
        .include_file("messages.rs")
        .file_descriptor_set_path(Path::new(&out).join("descriptors.bin"))
        .compile_protos(PROTOS, &[ROOT])?;

    PROTOS.iter().copied().for_each(watch);
    Ok(())
}

// Run again if this file changes, or one that it imports. The well-known types are elsewhere, and do not change.
fn watch(proto: &str) {
    let path = Path::new(ROOT).join(proto);
    if let Ok(text) = fs::read_to_string(&path) {
        println!("cargo:rerun-if-changed={}", path.display());

        let imports = text.lines().filter(|line| line.trim_start().starts_with("import "));
        imports
            .filter_map(|line| line.split(['"', '\'']).nth(1))
            .for_each(watch);
    }
}
