// SPDX-License-Identifier: Apache-2.0
use std::collections::HashMap;

#[no_mangle]
pub extern "C" fn language_work() -> i32 {
    let numbers = HashMap::from([("answer", 42)]);
    let has_panicked = std::thread::spawn(|| panic!("on purpose")).join().is_err();
    if has_panicked {
        numbers["answer"]
    } else {
        0
    }
}
