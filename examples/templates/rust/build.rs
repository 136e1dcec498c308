// SPDX-License-Identifier: Apache-2.0
// Generates the messages and the descriptors. It needs protoc.
use std::{env, io, path::Path};

const PROTOS: &[&str] = &["NAME.proto"];

fn main() -> io::Result<()> {
    for proto in PROTOS {
        println!("cargo:rerun-if-changed={proto}");
    }

    // Keep the server's libraries from replacing a #[no_mangle] function of this crate or of its dependencies.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-Bsymbolic");

    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    prost_build::Config::new()
        .btree_map(["."]) // the order of a HashMap would differ between replicas
        .include_file("messages.rs")
        .file_descriptor_set_path(Path::new(&out).join("descriptors.bin"))
        .compile_protos(PROTOS, &["."])
}
