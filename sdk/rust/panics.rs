// SPDX-License-Identifier: Apache-2.0
//! Catches a panic, and finds its source line. Only a panic hook can see that line and the stack.

use crate::ffi::lockstep_host;
use std::any::Any;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::ptr;

/// What the hook needs to know about the running call, and what it finds out.
struct Watch<'call> {
    host: &'call lockstep_host,
    place: Cell<String>,
}

thread_local! {
    /// Points to a `Watch` on this thread's stack, or is null.
    static WATCH: Cell<*const ()> = const { Cell::new(ptr::null()) };
}

/// A panic that lockstep will not report still goes to the previous hook, which prints it.
pub fn install_hook() {
    let previous = panic::take_hook();

    panic::set_hook(Box::new(move |info| {
        let watch = unsafe { WATCH.with(Cell::get).cast::<Watch>().as_ref() };
        match (watch, info.location()) {
            (Some(watch), Some(place)) if cfg!(panic = "unwind") => {
                watch.place.set(format!(" ({}:{})", place.file(), place.line()));
                watch.host.record_stack();
            }
            _ => previous(info),
        }
    }));
}

/// Run a function, and turn its panic into a text. With a host, the text ends with the source line.
pub fn catch<T>(host: Option<&lockstep_host>, function: impl FnOnce() -> T) -> Result<T, String> {
    let place = Cell::default();
    let watch = host.map(|host| Watch { host, place });

    let outer = WATCH.with(|current| current.replace(watch.as_ref().map_or(ptr::null(), |watch| as_pointer(watch))));
    let result = panic::catch_unwind(AssertUnwindSafe(function));
    WATCH.with(|current| current.set(outer));

    result.map_err(|payload| describe(payload) + &watch.map(|watch| watch.place.take()).unwrap_or_default())
}

fn as_pointer(watch: &Watch) -> *const () {
    (watch as *const Watch).cast()
}

/// The message is truncated, so that lockstep does not cut off the source line.
fn describe(payload: Box<dyn Any + Send>) -> String {
    // The payload of panic!() is a String if it was formatted, and otherwise a &str.
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let literal = payload.downcast_ref::<&str>().copied();

    match formatted.or(literal) {
        Some(message) => format!("panic: {message:.800}"),
        None => {
            std::mem::forget(payload); // its drop() could panic again
            "panic".into()
        }
    }
}
