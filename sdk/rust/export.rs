// SPDX-License-Identifier: Apache-2.0
//! The function table that lockstep calls. No panic unwinds into C, and running out of memory is reported as such.
//! The public items are only for the macro `machine!`.

use crate::ffi::{self, lockstep_bytes, lockstep_job, lockstep_state};
use crate::{borrow, borrow_text, c_text, lend, Job, Machine, Method, Page, Result, Service, State, View, Work};
use crate::{panics, schema};
use std::alloc::{GlobalAlloc, Layout, System};
use std::mem::size_of;
use std::os::raw::{c_char, c_int, c_void};

/// A function of the table has no argument for its state machine, so a type stands for the state machine.
pub trait Definition {
    const MACHINE: Machine;
}

pub const EMPTY: Machine = Machine {
    name: "",
    version: "",
    apply: None,
    query: None,
    on_timer: None,
    on_answer: None,
    on_failure: None,
    init: None,
    convert: None,
    service: None,
    invariant: None,
    report: None,
    handles: None,
    queries_ignore_time: None,
    tables: None,
    check: None,
    prefetch: None,
    schema: None,
    row_descriptors: None,
    budget: None,
};

/// The beginning of `struct lockstep_machine`. The runtime fills in the rest.
#[repr(C)]
pub struct Export {
    size: u32,
    abi: u32,
    definition: Option<&'static u8>,
    load: unsafe extern "C" fn(*const c_void, *mut c_void, *mut c_char, usize) -> c_int,
}

impl Export {
    pub const fn of<D: Definition>() -> Self {
        if let Some(tables) = D::MACHINE.schema {
            assert!(
                tables.len() <= ffi::LOCKSTEP_TABLES_MAX,
                "a schema may have at most 64 tables"
            );
        }

        Self {
            size: size_of::<Self>() as u32,
            abi: ffi::LOCKSTEP_RUNTIME_ABI,
            definition: None,
            load: load::<D>,
        }
    }
}

#[link(name = "lockstep-machine", kind = "static")]
extern "C" {
    fn lockstep_managed_load(
        definition: &ffi::lockstep_managed,
        ret: *mut c_void,
        why: *mut c_char,
        why_capacity: usize,
    ) -> c_int;
}

/// lockstep calls this function once, and uses the table until the process ends. So nothing is freed.
unsafe extern "C" fn load<D: Definition>(
    _: *const c_void,
    ret: *mut c_void,
    why: *mut c_char,
    why_capacity: usize,
) -> c_int {
    let machine = D::MACHINE;
    let row_descriptors = machine.row_descriptors.unwrap_or_default();

    // The runtime treats a missing function specially, so install a wrapper only where there is something to call.
    let managed = ffi::lockstep_managed {
        size: size_of::<ffi::lockstep_managed>() as u32,
        name: c_text(machine.name).into_raw(),
        version: c_text(machine.version).into_raw(),
        apply: machine.apply.and(Some(apply::<D>)),
        query: machine.query.and(Some(query::<D>)),
        on_timer: machine.on_timer.and(Some(on_timer::<D>)),
        on_answer: machine.on_answer.and(Some(on_answer::<D>)),
        on_failure: machine.on_failure.and(Some(on_failure::<D>)),
        init: machine.init.and(Some(init::<D>)),
        convert: machine.convert.and(Some(convert::<D>)),
        service: machine.service.map(service_table::<D>),
        invariant: machine.invariant.and(Some(invariant::<D>)),
        report: machine.report.and(Some(report::<D>)),
        handles: machine.handles.and(Some(handles::<D>)),
        queries_ignore_time: machine.queries_ignore_time.unwrap_or(false),
        tables: machine.tables.and(Some(tables::<D>)),
        check: machine.check.and(Some(check::<D>)),
        import_database: None,
        prefetch: machine.prefetch.and(Some(prefetch::<D>)),
        catch_exceptions: std::ptr::null(),
        schema: machine.schema.map(|tables| schema::declare(tables, row_descriptors)),
        budget: machine.budget.unwrap_or(0),
    };

    panics::install_hook();
    lockstep_managed_load(Box::leak(Box::new(managed)), ret, why, why_capacity)
}

fn service_table<D: Definition>(service: Service) -> &'static ffi::lockstep_service {
    let row = |method: &Method| ffi::lockstep_method {
        path: c_text(method.path).into_raw(),
        kind: method.kind,
        handler: handler::<D>,
        http_paths: c_text(&method.http_paths.join(" ")).into_raw(),
    };

    Box::leak(Box::new(ffi::lockstep_service {
        size: size_of::<ffi::lockstep_service>() as u32,
        method_count: service.methods.len() as u32,
        methods: Vec::from_iter(service.methods.iter().map(row)).leak().as_ptr(),
        descriptors: lend(service.descriptors),
        unserved: std::ptr::null(),
    }))
}

// --- calls. The table has each of these functions only if the state machine has its counterpart. ---

unsafe extern "C" fn apply<D: Definition>(raw: *mut lockstep_state, command: lockstep_bytes) -> c_int {
    call(raw, |state| D::MACHINE.apply.unwrap()(state, borrow(command)))
}

unsafe extern "C" fn query<D: Definition>(raw: *mut lockstep_state, query: lockstep_bytes) -> c_int {
    call(raw, |state| D::MACHINE.query.unwrap()(state, borrow(query)))
}

unsafe extern "C" fn on_timer<D: Definition>(
    raw: *mut lockstep_state,
    name: lockstep_bytes,
    bytes: lockstep_bytes,
) -> c_int {
    call(raw, |state| {
        D::MACHINE.on_timer.unwrap()(state, borrow(name), borrow(bytes))
    })
}

unsafe extern "C" fn on_answer<D: Definition>(
    raw: *mut lockstep_state,
    job: &lockstep_job,
    answer: lockstep_bytes,
) -> c_int {
    call(raw, |state| {
        D::MACHINE.on_answer.unwrap()(state, &borrow_job(job), borrow(answer))
    })
}

unsafe extern "C" fn on_failure<D: Definition>(
    raw: *mut lockstep_state,
    job: &lockstep_job,
    why: lockstep_bytes,
) -> c_int {
    call(raw, |state| {
        D::MACHINE.on_failure.unwrap()(state, &borrow_job(job), &String::from_utf8_lossy(borrow(why)))
    })
}

unsafe extern "C" fn init<D: Definition>(raw: *mut lockstep_state) -> c_int {
    call(raw, |state| D::MACHINE.init.unwrap()(state))
}

unsafe extern "C" fn convert<D: Definition>(raw: *mut lockstep_state, from_version: *const c_char) -> c_int {
    call(raw, |state| {
        D::MACHINE.convert.unwrap()(state, borrow_text(from_version))
    })
}

unsafe extern "C" fn invariant<D: Definition>(raw: *mut lockstep_state) -> c_int {
    call(raw, |state| D::MACHINE.invariant.unwrap()(state))
}

unsafe extern "C" fn report<D: Definition>(raw: *mut lockstep_state) {
    call(raw, |state| Ok(D::MACHINE.report.unwrap()(state)));
}

unsafe extern "C" fn tables<D: Definition>(raw: *mut lockstep_state, page: *mut ffi::lockstep_page) -> c_int {
    call(raw, |state| D::MACHINE.tables.unwrap()(state, &Page { raw: page }))
}

unsafe extern "C" fn check<D: Definition>(raw: *mut lockstep_state, position: &mut ffi::lockstep_check) -> c_int {
    call(raw, |state| {
        let mut check = crate::Check {
            cursor: borrow(position.cursor),
            done: position.done,
            total: position.total,
        };
        D::MACHINE.check.unwrap()(state, &mut check)?;

        position.cursor = lend(check.cursor);
        position.done = check.done;
        position.total = check.total;
        Ok(())
    })
}

/// A panic only ends the hint.
unsafe extern "C" fn prefetch<D: Definition>(raw: *mut ffi::lockstep_prefetch, command: lockstep_bytes) {
    let mut add_key = |key: &[u8]| ((*raw).add_key)(raw, lend(key));
    let _ = panics::catch(None, || D::MACHINE.prefetch.unwrap()(&mut add_key, borrow(command)));
}

/// After a panic the work counts as unknown, and so is kept as a dead letter.
unsafe extern "C" fn handles<D: Definition>(kind: u32, name: lockstep_bytes) -> bool {
    let queue = std::str::from_utf8(borrow(name)).unwrap_or("");
    let work = match kind {
        ffi::LOCKSTEP_WORK_TIMER => Work::Timer(borrow(name)),
        ffi::LOCKSTEP_WORK_JOB => Work::Job(queue),
        _ => Work::Answer(queue),
    };

    panics::catch(None, || D::MACHINE.handles.unwrap()(work)).unwrap_or(false)
}

unsafe extern "C" fn handler<D: Definition>(raw: *mut lockstep_state, request: lockstep_bytes) -> c_int {
    call(raw, |state| {
        let methods = D::MACHINE.service.unwrap().methods;
        let method = &methods[state.command().method as usize];
        method.run(state, borrow(request))
    })
}

unsafe fn borrow_job(job: &lockstep_job) -> Job<'_> {
    Job {
        id: borrow_text(job.id),
        queue: borrow_text(job.queue),
        request: borrow(job.request),
    }
}

/// Run a function of the application, and convert its result to a C code.
unsafe fn call(raw: *mut lockstep_state, function: impl FnOnce(&State) -> Result) -> c_int {
    let state = State(View { raw });
    match panics::catch(Some(state.host()), || function(&state)) {
        Ok(Ok(())) => 0,
        Ok(Err(refusal)) => {
            if refusal.details.is_empty() || state.command().kind != crate::ffi::LOCKSTEP_CALL {
                (state.calls().reject)(raw, lend(refusal.why.as_bytes()));
            } else {
                (state.calls().reject)(raw, lend(&refusal.encode_with_details()));
            }
            refusal.code.into()
        }
        Err(text) => (state.calls().fault)(raw, lend(text.as_bytes())),
    }
}

// --- memory ---

/// The system's allocator, which aborts as soon as it fails. By errno, lockstep then sees a lack of memory, and skips
/// no command. Rust itself would first print, which can change errno, and would let `try_reserve` differ between
/// replicas.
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
