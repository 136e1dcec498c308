// SPDX-License-Identifier: Apache-2.0
//! The structs and numbers of lockstep/table.h, service.h, state.h and machine.h, under their names in C. A test
//! compares each with C's.
#![allow(non_camel_case_types)]

use std::os::raw::{c_char, c_int, c_void};

pub const LOCKSTEP_RUNTIME_ABI: u32 = 400;
pub const LOCKSTEP_CALL: u32 = 6;
pub const LOCKSTEP_METHOD_COMMAND: u32 = 1;
pub const LOCKSTEP_METHOD_QUERY: u32 = 2;
pub const LOCKSTEP_METHOD_NODE_QUERY: u32 = 3;
pub const LOCKSTEP_METHOD_OPERATOR_COMMAND: u32 = 4;
pub const LOCKSTEP_METHOD_PIPELINED_COMMAND: u32 = 5;
pub const LOCKSTEP_WORK_TIMER: u32 = 1;
pub const LOCKSTEP_WORK_JOB: u32 = 2;
pub const LOCKSTEP_PREFETCH_KEYS_MAX: usize = 16;
pub const LOCKSTEP_TABLES_MAX: usize = 64;
pub const LOCKSTEP_INDEXES_MAX: usize = 16;

#[derive(Clone, Copy)]
#[repr(C)]
pub struct lockstep_bytes {
    pub at: *const u8,
    pub count: usize,
}

#[derive(Clone, Copy)]
#[repr(C)]
pub struct lockstep_range {
    pub prefix: lockstep_bytes,
    pub from: lockstep_bytes,
    pub to: lockstep_bytes,
    pub reverse: bool,
    pub key: lockstep_bytes,
    pub value: lockstep_bytes,
}

#[repr(C)]
pub struct lockstep_usage {
    pub bytes: u64,
    pub quota_bytes: u64,
}

#[repr(C)]
pub struct lockstep_job {
    pub size: u32,
    pub reserved: u32,
    pub id: *const c_char,
    pub queue: *const c_char,
    pub request: lockstep_bytes,
}

#[repr(C)]
pub struct lockstep_page {
    pub size: u32,
    pub reverse: bool,
    pub has_more: bool,
    pub table: *const c_char,
    pub id: lockstep_bytes,
    pub after: lockstep_bytes,
    pub add_table: unsafe extern "C" fn(*mut lockstep_page, *const c_char, u64) -> bool,
    pub add_row: unsafe extern "C" fn(*mut lockstep_page, lockstep_bytes, lockstep_bytes) -> bool,
    pub prefix: lockstep_bytes,
    pub seeks_prefix: bool,
}

#[repr(C)]
pub struct lockstep_prefetch {
    pub size: u32,
    pub reserved: u32,
    pub add_key: unsafe extern "C" fn(*mut lockstep_prefetch, lockstep_bytes),
}

#[repr(C)]
pub struct lockstep_check {
    pub size: u32,
    pub reserved: u32,
    pub cursor: lockstep_bytes,
    pub done: u64,
    pub total: u64,
    pub is_rollback: bool,
}

#[repr(C)]
pub struct lockstep_state_calls {
    pub size: u32,
    pub reserved: u32,
    pub get: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, *mut lockstep_bytes) -> bool,
    pub put: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, lockstep_bytes),
    pub remove: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> bool,
    pub next: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_range) -> bool,
    pub count: unsafe extern "C" fn(*mut lockstep_state, *const lockstep_range) -> u64,
    pub reply: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes),
    pub reject: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes),
    pub emit: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, *const lockstep_bytes, usize),
    pub scratch: *const c_void,
    pub format: *const c_void,
    pub usage: unsafe extern "C" fn(*mut lockstep_state) -> lockstep_usage,
    pub timer_set: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, u64, lockstep_bytes),
    pub timer_get: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, *mut u64) -> bool,
    pub timer_cancel: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> bool,
    pub job: unsafe extern "C" fn(*mut lockstep_state, *const c_char, lockstep_bytes) -> *const c_char,
    pub report_backfill: unsafe extern "C" fn(*mut lockstep_state, *const c_char, u64, u64, bool),
    pub fault: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> c_int,
    pub tables: *const lockstep_table_calls,
    pub prefetch: Option<unsafe extern "C" fn(*mut lockstep_state, *const lockstep_bytes, usize)>,
    pub new_id: unsafe extern "C" fn(*mut lockstep_state) -> u64,
    pub advise: *const c_void,
    pub allow: unsafe extern "C" fn(*mut lockstep_state, u64),
}

#[repr(C)]
pub struct lockstep_command {
    pub size: u32,
    pub kind: u32,
    pub index: u64,
    pub position: u64,
    pub term: u64,
    pub time_ns: u64,
    pub session: u64,
    pub seq: u64,
    pub payload: *const u8,
    pub payload_bytes: usize,
    pub client: *const c_char,
    pub resumed_ns: u64,
    pub cluster_id: u64,
    pub method: u64,
    pub shared_key: *const u8,
}

#[repr(C)]
pub struct lockstep_host {
    pub size: u32,
    pub abi: u32,
    pub context: *mut c_void,
    pub log: unsafe extern "C" fn(*mut c_void, *const c_char),
    pub definition: *const c_void,
    pub metric: unsafe extern "C" fn(*mut c_void, *const c_char, *const c_char, u64),
    pub first_quota_bytes: u64,
    pub secret: *const u8,
    pub progress: *const c_void,
    pub cluster_id: *const c_void,
    pub map: *mut c_void,
    pub name_call: Option<unsafe extern "C" fn(*mut c_void, *const c_char, *const c_char)>,
    pub end_call: *const c_void,
    pub should_return: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    pub bootstrap_ns: *const c_void,
    pub query_nonce: *const c_void,
    pub shows_faults: *const c_void,
    pub record_stack: Option<unsafe extern "C" fn(*mut c_void)>,
    pub run_traced: *const c_void,
    pub key_retention_ns: *const c_void,
    pub is_substitute: *const c_void,
    pub limit_cpu: *const c_void,
    pub report_budget: *const c_void,
    pub abandoned: *const c_void,
    pub memory_left: *const c_void,
    pub record_crash: *const c_void,
    pub waives_budget: *const c_void,
}

#[repr(C)]
pub struct lockstep_state {
    pub size: u32,
    pub reserved: u32,
    pub calls: *const lockstep_state_calls,
    pub command: *const lockstep_command,
    pub host: *const lockstep_host,
    pub call: *mut lockstep_call,
    pub must_return: bool,
}

#[repr(C)]
pub struct lockstep_managed {
    pub size: u32,
    pub name: *const c_char,
    pub version: *const c_char,
    pub apply: Option<unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> c_int>,
    pub query: Option<unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> c_int>,
    pub on_timer: Option<unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes, lockstep_bytes) -> c_int>,
    pub on_answer: Option<unsafe extern "C" fn(*mut lockstep_state, &lockstep_job, lockstep_bytes) -> c_int>,
    pub on_failure: Option<unsafe extern "C" fn(*mut lockstep_state, &lockstep_job, lockstep_bytes) -> c_int>,
    pub init: Option<unsafe extern "C" fn(*mut lockstep_state) -> c_int>,
    pub convert: Option<unsafe extern "C" fn(*mut lockstep_state, *const c_char) -> c_int>,
    pub service: Option<&'static lockstep_service>,
    pub invariant: Option<unsafe extern "C" fn(*mut lockstep_state) -> c_int>,
    pub report: Option<unsafe extern "C" fn(*mut lockstep_state)>,
    pub handles: Option<unsafe extern "C" fn(u32, lockstep_bytes) -> bool>,
    pub queries_ignore_time: bool,
    pub tables: Option<unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_page) -> c_int>,
    pub check: Option<unsafe extern "C" fn(*mut lockstep_state, &mut lockstep_check) -> c_int>,
    pub import_database: Option<unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> c_int>,
    pub prefetch: Option<unsafe extern "C" fn(*mut lockstep_prefetch, lockstep_bytes)>,
    pub catch_exceptions: *const c_void,
    pub schema: Option<&'static lockstep_schema>,
    pub budget: u64,
}

#[repr(C)]
pub struct lockstep_method {
    pub path: *const c_char,
    pub kind: u32,
    pub handler: unsafe extern "C" fn(*mut lockstep_state, lockstep_bytes) -> c_int,
    pub http_paths: *const c_char,
}

#[repr(C)]
pub struct lockstep_service {
    pub size: u32,
    pub method_count: u32,
    pub methods: *const lockstep_method,
    pub descriptors: lockstep_bytes,
    pub unserved: *const c_void,
}

#[repr(C)]
pub struct lockstep_call {
    pub size: u32,
    pub method: u32,
    pub has_request: bool,
    pub request: lockstep_bytes,
    pub cursor: lockstep_bytes,
    pub node: lockstep_bytes,
    pub client: *const c_char,
    pub cluster_id: u64,
    pub age_ns: u64,
    pub write: *const c_void,
    pub send: unsafe extern "C" fn(*mut lockstep_call),
    pub fail: *const c_void,
    pub resume: unsafe extern "C" fn(*mut lockstep_call, lockstep_bytes, *const lockstep_bytes, usize),
    pub announce: unsafe extern "C" fn(*mut lockstep_call, u64),
    pub reject: *const c_void,
}

#[repr(C)]
pub struct lockstep_index_keys {
    pub index: *const lockstep_index_spec,
    pub host: *const lockstep_host,
    pub add: unsafe extern "C" fn(*mut lockstep_index_keys, lockstep_bytes),
}

#[repr(C)]
pub struct lockstep_index_spec {
    pub name: *const c_char,
    pub keys: Option<unsafe extern "C" fn(*mut lockstep_index_keys, *const c_void) -> bool>,
    pub is_unique: bool,
    pub context: *const c_void,
}

#[repr(C)]
pub struct lockstep_table_spec {
    pub name: *const c_char,
    pub r#type: *const c_char,
    pub decode: Option<unsafe extern "C" fn(*const lockstep_table_spec, lockstep_bytes) -> *mut c_void>,
    pub release: Option<unsafe extern "C" fn(*const lockstep_table_spec, *mut c_void)>,
    pub indexes: [*const lockstep_index_spec; LOCKSTEP_INDEXES_MAX],
    pub find_type: *const c_void,
    pub context: *const c_void,
    pub emits_changes: bool,
}

#[repr(C)]
pub struct lockstep_schema {
    pub size: u32,
    pub tables: [*const lockstep_table_spec; LOCKSTEP_TABLES_MAX],
    pub descriptors: lockstep_bytes,
    pub step_cost: u32,
    pub reserved: u64,
}

#[repr(C)]
pub struct lockstep_scan {
    pub table: *const lockstep_table_spec,
    pub index: *const lockstep_index_spec,
    pub prefix: lockstep_bytes,
    pub from: lockstep_bytes,
    pub to: lockstep_bytes,
    pub page_token: lockstep_bytes,
    pub reverse: bool,
    pub id: lockstep_bytes,
    pub row: lockstep_bytes,
    pub position: lockstep_range,
}

type Table = *const lockstep_table_spec;

#[repr(C)]
pub struct lockstep_table_calls {
    pub size: u32,
    pub reserved: u32,
    pub get: unsafe extern "C" fn(*mut lockstep_state, Table, lockstep_bytes, *mut lockstep_bytes) -> bool,
    pub put: unsafe extern "C" fn(*mut lockstep_state, Table, lockstep_bytes, lockstep_bytes, *const c_void) -> bool,
    pub remove: unsafe extern "C" fn(*mut lockstep_state, Table, lockstep_bytes) -> bool,
    pub is_ready: unsafe extern "C" fn(*mut lockstep_state, Table, *const lockstep_index_spec) -> bool,
    pub open: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_scan) -> bool,
    pub next: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_scan) -> bool,
    pub count: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_scan) -> u64,
    pub token: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_scan) -> lockstep_bytes,
    pub next_in_page: unsafe extern "C" fn(*mut lockstep_state, *mut lockstep_scan, *mut usize) -> bool,
}
