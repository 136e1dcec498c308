// SPDX-License-Identifier: Apache-2.0
//! The table that lockstep calls, and the faults: no panic unwinds into C, and a lack of memory is reported as such.
//! The public items are only for the macro `machine!`.

use crate::ffi::{self, lockstep_bytes, lockstep_state};
use crate::{borrow, borrow_text, lend, Refusal, Result, State, View};
use std::alloc::{GlobalAlloc, Layout, System};
use std::os::raw::{c_char, c_int, c_void};
use std::panic::{catch_unwind, AssertUnwindSafe};

// These functions must accept any lifetime, so they cannot keep their arguments.
pub type Apply = fn(&State, &[u8]) -> Result;
pub type Query = fn(&View, &[u8]) -> Result;
pub type Due = fn(&View) -> Option<u64>;
pub type Tick = fn(&State) -> Result;
pub type Convert = fn(&State, &str) -> Result;

pub trait Functions {
    const NAME: &'static str;
    const VERSION: &'static str;
    const APPLY: Apply;
    const QUERY: Option<Query> = None;
    const TIMER: Option<(Due, Tick)> = None;
    const CONVERT: Option<Convert> = None;
}

#[repr(transparent)]
pub struct Table(ffi::lockstep_managed);

// The table's pointers lead only to constant texts.
unsafe impl Sync for Table {}

impl Table {
    pub const fn of<F: Functions>() -> Self {
        Self(ffi::lockstep_managed {
            size: std::mem::size_of::<Self>() as u32,
            name: terminated(F::NAME),
            version: terminated(F::VERSION),
            apply: apply::<F>,
            query: if F::QUERY.is_some() { Some(query::<F>) } else { None },
            due_ns: if F::TIMER.is_some() { Some(due_ns::<F>) } else { None },
            tick: if F::TIMER.is_some() { Some(tick::<F>) } else { None },
            convert: if F::CONVERT.is_some() { Some(convert::<F>) } else { None },
            service: std::ptr::null(),
        })
    }
}

type Load = unsafe extern "C" fn(*const c_void, *mut c_void, *mut c_char, usize) -> c_int;

#[link(name = "lockstep-machine", kind = "static")]
extern "C" {
    fn lockstep_managed_load(definition: *const c_void, ret: *mut c_void, why: *mut c_char, why_capacity: usize) -> c_int;
}

/// The beginning of `struct lockstep_machine`. The runtime fills in the rest.
#[repr(C)]
pub struct Export {
    size: u32,
    abi: u32,
    definition: &'static Table,
    load: Load,
}

impl Export {
    pub const fn of(definition: &'static Table) -> Self {
        Self { size: std::mem::size_of::<Self>() as u32, abi: ffi::LOCKSTEP_MACHINE_ABI, definition, load: lockstep_managed_load }
    }
}

const fn terminated(text: &'static str) -> *const c_char {
    assert!(matches!(text.as_bytes(), [.., 0]));
    text.as_ptr().cast()
}

// --- calls ---

unsafe extern "C" fn apply<F: Functions>(raw: *mut lockstep_state, command: lockstep_bytes) -> c_int {
    call(raw, |state| F::APPLY(state, borrow(command)))
}

unsafe extern "C" fn query<F: Functions>(raw: *mut lockstep_state, query: lockstep_bytes) -> c_int {
    call(raw, |state| F::QUERY.unwrap()(state, borrow(query)))
}

unsafe extern "C" fn tick<F: Functions>(raw: *mut lockstep_state) -> c_int {
    call(raw, F::TIMER.unwrap().1)
}

unsafe extern "C" fn convert<F: Functions>(raw: *mut lockstep_state, from_version: *const c_char) -> c_int {
    call(raw, |state| F::CONVERT.unwrap()(state, borrow_text(from_version)))
}

/// This function has no code with which to report a fault.
unsafe extern "C" fn due_ns<F: Functions>(raw: *mut lockstep_state) -> u64 {
    let view = View { raw };
    let due_ns = catch_panic(|| F::TIMER.unwrap().0(&view)).unwrap_or_else(|message| {
        view.log(&message);
        std::process::abort()
    });
    due_ns.unwrap_or(ffi::LOCKSTEP_NEVER)
}

/// A negative code is a fault, and lockstep shows the reason.
unsafe fn call(raw: *mut lockstep_state, function: impl FnOnce(&State) -> Result) -> c_int {
    let state = State(View { raw });
    let (code, why) = match catch_panic(|| function(&state)) {
        Ok(Ok(())) => return 0,
        Ok(Err(Refusal { code, why })) => (code.into(), why),
        Err(message) => (ffi::LOCKSTEP_EINVAL, message.into()),
    };
    (state.calls().reject)(raw, lend(why.as_bytes()));
    code
}

/// The message is truncated, because lockstep would refuse a reply that is too long, and see no fault.
fn catch_panic<T>(function: impl FnOnce() -> T) -> std::result::Result<T, String> {
    catch_unwind(AssertUnwindSafe(function)).map_err(|payload| {
        match payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied()) {
            Some(message) => format!("panic: {message:.1000}"),
            None => {
                std::mem::forget(payload); // its drop() could panic again
                "panic".into()
            }
        }
    })
}

// --- memory ---

/// The system's allocator, which aborts as soon as it fails. By errno, lockstep then sees a lack of memory, and skips no
/// command. Rust itself would first print, which can change errno, and would let `try_reserve` differ between replicas.
struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn or_abort(memory: *mut u8) -> *mut u8 {
    if memory.is_null() {
        std::process::abort();
    }
    memory
}

unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        or_abort(System.alloc(layout))
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        or_abort(System.realloc(memory, layout, bytes))
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        System.dealloc(memory, layout)
    }
}
