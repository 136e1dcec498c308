// SPDX-License-Identifier: Apache-2.0
fn main() {
    // Keep the server's libraries from replacing a #[no_mangle] function of this crate or of its dependencies.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-Bsymbolic");
}
