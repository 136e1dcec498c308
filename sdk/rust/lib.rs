// SPDX-License-Identifier: Apache-2.0
//! Managed state machines for lockstep: you write `apply`, and lockstep keeps the data in an ordered map.
//!
//! ```
//! use lockstep_state::{Refusal, Result, State, View};
//!
//! fn claim(state: &State, name: &[u8]) -> Result {
//!     if state.get(name).is_some() {
//!         return Err(Refusal::new(1, "the name is taken"));
//!     }
//!     state.put(name, state.client());
//!     Ok(())
//! }
//!
//! fn owner(view: &View, name: &[u8]) -> Result {
//!     view.reply(view.get(name).ok_or(Refusal::new(2, "the name is free"))?)
//! }
//!
//! lockstep_state::machine! { name: "names", version: "1", apply: claim, query: owner }
//! ```
//!
//! For a gRPC service with typed handlers, see [`Service`], [`command`] and [`Table`]. For `cargo test`, see
//! [`testing`].
//!
//! Build the state machine as a `cdylib`. A *call* is one run of one of its functions. A call reads its own writes. If
//! it returns `Ok`, its changes, timers, jobs and events take effect together. If it returns a [`Refusal`], they are
//! undone. An operation that exceeds a limit of `lockstep/state.h` does nothing, and lockstep then rejects the call,
//! whatever the call returns.
//!
//! A call must depend only on its arguments and the map. Use no static variables, clock, environment, files or threads,
//! and no `HashMap` or `HashSet`, whose order is random.
//!
//! A panic undoes its call, and the client gets the code 1002 with a fixed text. Static variables are not rolled back.
//! If memory runs out, the replica waits for more, and nothing is skipped. For that, this crate sets the global
//! allocator.
#![warn(missing_docs)]

#[doc(hidden)]
pub mod export;
mod ffi;
mod json;
mod key;
mod list_origins;
mod message;
mod panics;
mod probe;
mod schema;
mod service;
mod table;
pub mod testing;
mod unknown_fields;
mod wire;

pub use key::{FromKey, Key, KeyPart};
pub use message::{command, operator_command, pipelined_command, query, streaming_query, Message, Stream};
pub use schema::AnyTable;
pub use service::{status, Method, Service, Step};
pub use table::{Bound, ById, ByKey, Index, RowPage, Scan, Table};

use ffi::{lockstep_bytes, lockstep_command, lockstep_range, lockstep_state, lockstep_state_calls};
use std::borrow::Cow;
use std::ffi::{CStr, CString};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::os::raw::c_char;

/// The result of a call, and of the functions that it uses with `?`.
pub type Result<T = ()> = std::result::Result<T, Refusal>;

/// The reason to undo a call. The client gets the code and the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    code: u16,
    why: Cow<'static, str>,
    details: Vec<Detail>,
}

/// An encoded message that describes a [`Refusal`] to a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detail {
    /// The full name of the message's type, such as `google.rpc.ErrorInfo`.
    pub type_name: String,
    /// The message in the protobuf wire format.
    pub message: Vec<u8>,
}

impl Refusal {
    /// A rejection with a code of your choice, or in a service with a [`status`]. Panics unless the code is 1 to 999.
    #[track_caller]
    pub fn new(code: u16, why: impl Into<Cow<'static, str>>) -> Self {
        assert!(
            (1..=999).contains(&code),
            "the code of a refusal must be 1 to 999, but is {code}"
        );
        Self {
            code,
            why: why.into(),
            details: Vec::new(),
        }
    }

    /// Add a message that the gRPC client of a method gets in `grpc-status-details-bin`. `type_name` is its full name,
    /// such as `google.rpc.ErrorInfo`. Details beyond 1,024 bytes in all are left out.
    #[must_use]
    pub fn with_detail(mut self, type_name: &str, message: &impl Message) -> Self {
        self.details.push(Detail {
            type_name: type_name.into(),
            message: message.to_unchecked_bytes(),
        });
        self
    }

    /// The details, in the order in which they were added.
    pub fn details(&self) -> &[Detail] {
        &self.details
    }

    /// The text and the details, as `lockstep_rejection_write()` encodes them.
    fn encode_with_details(&self) -> Vec<u8> {
        let field = |number, payload: &[u8]| {
            let wire_type = wire::DELIMITED;
            wire::Tag { number, wire_type }.record(payload)
        };

        let mut encoded: Vec<u8> = self.why.bytes().take_while(|&byte| byte != 0).collect();
        encoded.extend(b"\0\xff");
        for detail in &self.details {
            let mut any = field(1, format!("type.googleapis.com/{}", detail.type_name).as_bytes());
            if !detail.message.is_empty() {
                any.extend(field(2, &detail.message));
            }
            encoded.extend(field(3, &any));
        }
        encoded
    }

    /// The code, which in a service is a [`status`].
    pub fn code(&self) -> u16 {
        self.code
    }

    /// The text.
    pub fn why(&self) -> &str {
        &self.why
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{} (code {})", self.why, self.code)
    }
}

impl std::error::Error for Refusal {}

/// The result of [`View::usage`], which is the same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The size of all pairs, timers, jobs and dead letters.
    pub bytes: u64,
    /// lockstep rejects a command that makes the state grow beyond this size.
    pub quota_bytes: u64,
}

/// A job that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job<'call> {
    /// The id that [`State::job`] has returned.
    pub id: &'call str,
    /// The queue from which a worker has taken the job.
    pub queue: &'call str,
    /// The bytes that [`State::job`] was given.
    pub request: &'call [u8],
}

/// The position of a dry run's pass over the map, for [`Machine::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check<'call> {
    /// Empty in the first call. Set it to the last key that was checked, or to empty to end the pass.
    pub cursor: &'call [u8],
    /// The number of rows that have been checked, for the operator. It keeps its value between calls.
    pub done: u64,
    /// The number of all rows, likewise.
    pub total: u64,
}

/// Pending work, for [`Machine::handles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work<'call> {
    /// A timer with this name.
    Timer(&'call [u8]),
    /// A job in this queue.
    Job(&'call str),
    /// The answer to a job of this queue. Return false for a queue whose answers do not matter.
    Answer(&'call str),
}

/// The functions that every call has. None of them changes the map.
///
/// A call only borrows its view, so neither the view nor bytes from the map can outlive the call.
pub struct View {
    // A view is only made from the argument of a running call. So this pointer, the pointers in its struct, and
    // all bytes that lockstep returns are valid while the view exists. A raw pointer also keeps the view on the call's
    // thread.
    raw: *mut lockstep_state,
}

impl View {
    /// The value of a key. The bytes stay as they are, even if the key is overwritten or deleted meanwhile.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&[u8]> {
        self.unwind_if_over_budget();
        let mut value = NO_BYTES;
        unsafe { (self.calls().get)(self.raw, lend(key.as_ref()), &mut value).then(|| borrow(value)) }
    }

    /// All keys with their values, in the order of the keys. The methods of [`Pairs`] narrow the range.
    pub fn pairs<'bounds>(&self) -> Pairs<'_, 'bounds> {
        Pairs {
            view: self,
            range: NO_RANGE,
            back: NO_BYTES,
            bounds: PhantomData,
        }
    }

    /// Name up to 16 keys that this call will probably use next, in that order. This only affects the speed of a large
    /// state, in which lockstep loads the keys into the CPU cache together.
    pub fn prefetch(&self, keys: &[impl AsRef<[u8]>]) {
        let mut lent = [NO_BYTES; ffi::LOCKSTEP_PREFETCH_KEYS_MAX];
        for (slot, key) in lent.iter_mut().zip(keys) {
            *slot = lend(key.as_ref());
        }

        if let Some(prefetch) = self.calls().prefetch {
            unsafe { prefetch(self.raw, lent.as_ptr(), keys.len().min(lent.len())) }
        }
    }

    /// Add to the reply. Always returns `Ok`, so that a call can end with it.
    pub fn reply(&self, bytes: impl AsRef<[u8]>) -> Result {
        unsafe { (self.calls().reply)(self.raw, lend(bytes.as_ref())) };
        Ok(())
    }

    /// Add a text to the reply, like [`reply`](Self::reply). Write `write!(state, "{balance}")`.
    pub fn write_fmt(&self, text: fmt::Arguments) -> Result {
        self.reply(fmt::format(text))
    }

    /// The name in the client's certificate. It is empty without TLS, and in a call that no client has caused.
    pub fn client(&self) -> &str {
        unsafe { borrow_text(self.command().client) }
    }

    /// The log time in ns since 1970, which is the same on every replica. A call that is not in the log, such as a
    /// query, has the time of the newest command, or of the bootstrap before the first. For a linearizable query, that
    /// time is normally under a second old.
    pub fn time_ns(&self) -> u64 {
        self.command().time_ns
    }

    /// The log time at which a timer is due, if the timer exists.
    pub fn timer(&self, name: impl AsRef<[u8]>) -> Option<u64> {
        let mut time_ns = 0;
        unsafe { (self.calls().timer_get)(self.raw, lend(name.as_ref()), &mut time_ns) }.then_some(time_ns)
    }

    /// The size of the state with the call's changes, and its quota.
    pub fn usage(&self) -> Usage {
        let ffi::lockstep_usage { bytes, quota_bytes } = unsafe { (self.calls().usage)(self.raw) };
        Usage { bytes, quota_bytes }
    }

    /// In [`Machine::report`], show the progress of an unfinished background migration in `lockstep status` and
    /// `lockstep machine upgrade`. The name has up to 31 of `a-z A-Z 0-9 _`. A backfill is running if its timer exists.
    pub fn report_backfill(&self, name: &str, done: u64, total: u64, is_running: bool) {
        unsafe { (self.calls().report_backfill)(self.raw, c_text(name).as_ptr(), done, total, is_running) }
    }

    /// Write a line to the log of each node that makes this call.
    pub fn log(&self, line: &str) {
        self.host().write_log(line);
    }

    /// Name the method that this call runs, such as `"transfer"`, for the metrics and the dashboard.
    pub fn name_call(&self, name: &'static str) {
        let host = self.host();
        if let Some(name_call) = host.name_call {
            unsafe { name_call(host.context, c_text("").as_ptr(), c_text(name).as_ptr()) }
        }
    }

    /// Raise the budget of this call to at least `budget`, and lift its limit of 2 s of CPU time. Call this before the
    /// work. All other calls wait meanwhile, so prefer to split large work into batches.
    ///
    /// Each access to a key or an index entry costs 1, plus 1 for each KiB. A command, timer or answer that exceeds its
    /// budget is undone and rejected. A query has no budget, and each of its accesses restarts the count of CPU time.
    pub fn allow(&self, budget: u64) {
        unsafe { (self.calls().allow)(self.raw, budget) }
    }

    /// Whether lockstep has interrupted this query, because it has used up its time slice. If so, return soon, with any
    /// result. lockstep drops that result, and runs the query again beside the commands, in a forked process.
    ///
    /// [`Pairs`] polls this for you, and then ends early. Check it before you assert that a loop has seen every pair.
    pub fn should_return(&self) -> bool {
        let host = self.host();
        if !host.has(std::ptr::addr_of!(host.should_return)) {
            return false;
        }

        host.should_return
            .map_or(false, |poll| unsafe { poll(host.context) } != 0)
    }

    /// End a call whose accesses no longer work. The runtime has recorded the reason, which overrides this panic.
    fn unwind_if_over_budget(&self) {
        if cfg!(panic = "unwind") && unsafe { (*self.raw).must_return } && !std::thread::panicking() {
            std::panic::resume_unwind(Box::new("the call has exceeded its budget"));
        }
    }

    fn calls(&self) -> &lockstep_state_calls {
        unsafe { &*(*self.raw).calls }
    }

    fn table_calls(&self) -> &ffi::lockstep_table_calls {
        self.unwind_if_over_budget();
        unsafe { &*self.calls().tables }
    }

    fn command(&self) -> &lockstep_command {
        unsafe { &*(*self.raw).command }
    }

    fn host(&self) -> &ffi::lockstep_host {
        unsafe { &*(*self.raw).host }
    }

    /// Set the number that `/metrics` shows as `lockstep_app_NAME{type="KIND"}`. A rejection does not undo this.
    /// The name has up to 31 of `a-z A-Z 0-9 _`. `kind` has up to 255 bytes, and may be empty.
    pub fn metric(&self, name: &str, kind: &str, value: u64) {
        let host = self.host();
        unsafe { (host.metric)(host.context, c_text(name).as_ptr(), c_text(kind).as_ptr(), value) }
    }
}

/// A [`View`] that can also change the map, set timers and ask for jobs.
///
/// A change needs no `&mut`, because it leaves all borrowed bytes and all [`Pairs`] valid.
pub struct State(View);

impl Deref for State {
    type Target = View;

    fn deref(&self) -> &View {
        &self.0
    }
}

impl State {
    /// Set the value of a key. A key has 1 to 4,096 bytes, and a value up to 2 MiB. Nothing of the old value is
    /// kept, so use [`update`](Self::update) to change a message.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.unwind_if_over_budget();
        unsafe { (self.calls().put)(self.raw, lend(key.as_ref()), lend(value.as_ref())) }
    }

    /// Store a changed message, and keep the stored fields that its type does not declare, as [`Table::update`] does.
    /// The old value, if there is one, must be a message of the same type.
    #[track_caller]
    pub fn update<M: Message>(&self, key: impl AsRef<[u8]>, message: &M) {
        let key = key.as_ref();
        let place = || format!("the value of {}", key.escape_ascii());
        if let Ok(bytes) = self.encode_update(message, self.get(key), place) {
            self.put(key, bytes);
        }
    }

    /// Encode a message that is about to be stored at `place`. Fail the call if it could not be read again.
    #[track_caller]
    fn encode<M: Message>(&self, message: &M, place: impl Fn() -> String) -> Result<Vec<u8>> {
        let bytes = message.to_unchecked_bytes();
        match M::check_readable(&bytes) {
            Ok(()) => Ok(bytes),
            Err(cause) => Err(self.fail_write(&place(), &cause)),
        }
    }

    /// Like `encode`, with the unknown fields of `stored`. Fail the call if it is not clear where they belong.
    #[track_caller]
    fn encode_update<M: Message>(
        &self,
        message: &M,
        stored: Option<&[u8]>,
        place: impl Fn() -> String,
    ) -> Result<Vec<u8>> {
        match unknown_fields::keep::<M>(stored, self.encode(message, &place)?) {
            Ok(bytes) => Ok(bytes),
            Err(cause) => Err(self.fail_write(&place(), &cause)),
        }
    }

    #[track_caller]
    fn fail_write(&self, place: &str, cause: &str) -> Refusal {
        let caller = std::panic::Location::caller();
        let text = format!("{place} {cause} ({}:{})", caller.file(), caller.line());
        unsafe { (self.calls().fault)(self.raw, lend(text.as_bytes())) };
        Refusal::new(status::ABORTED, "the message could not be stored")
    }

    /// Remove a key, and return whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> bool {
        self.unwind_if_over_budget();
        unsafe { (self.calls().remove)(self.raw, lend(key.as_ref())) }
    }

    /// Emit an event, which watchers receive if the call returns `Ok`.
    pub fn emit(&self, name: impl AsRef<[u8]>, bytes: impl AsRef<[u8]>) {
        unsafe { (self.calls().emit)(self.raw, lend(name.as_ref()), &lend(bytes.as_ref()), 1) }
    }

    /// Set a timer: [`Machine::on_timer`] receives this name and these bytes once, at this log time or later. A timer
    /// of the same name is replaced. A name has 1 to 1,024 bytes, and a timer holds up to 64 KiB.
    pub fn set_timer(&self, name: impl AsRef<[u8]>, time_ns: u64, bytes: impl AsRef<[u8]>) {
        self.unwind_if_over_budget();
        unsafe { (self.calls().timer_set)(self.raw, lend(name.as_ref()), time_ns, lend(bytes.as_ref())) }
    }

    /// Remove a timer, and return whether the timer existed.
    pub fn cancel_timer(&self, name: impl AsRef<[u8]>) -> bool {
        unsafe { (self.calls().timer_cancel)(self.raw, lend(name.as_ref())) }
    }

    /// Queue a job for a worker outside the cluster, and return its id. The job runs at least once.
    /// [`Machine::on_answer`] or [`Machine::on_failure`] gets the request back. A queue has 1 to 31 of `a-z A-Z 0-9 _`,
    /// and a request up to 64 KiB.
    pub fn job(&self, queue: &str, request: impl AsRef<[u8]>) -> &str {
        unsafe {
            borrow_text((self.calls().job)(
                self.raw,
                c_text(queue).as_ptr(),
                lend(request.as_ref()),
            ))
        }
    }

    /// The log time at which the cluster last began to take commands. Nobody may have been able to renew a lease before
    /// then.
    pub fn resumed_ns(&self) -> u64 {
        self.command().resumed_ns
    }

    /// An id for a row or a timer. It is greater than every id that this call or an earlier successful one has got, also
    /// across upgrades and rollbacks. It has 16 decimal digits, so ids are ordered as text too, and it is below 2^53.
    /// Ids follow the log time in microseconds, so they have gaps, and can be guessed.
    pub fn new_id(&self) -> u64 {
        unsafe { (self.calls().new_id)(self.raw) }
    }

    /// The number of the command or tick in the log, from 1, without gaps. It is 0 in `init` and `convert`. Timers that
    /// fire together share a position, so name rows and timers with [`new_id`](Self::new_id).
    pub fn position(&self) -> u64 {
        self.command().position
    }
}

/// An iterator over keys with their values, such as `state.pairs().prefix("bid/").rev().take(10)`.
///
/// Each step continues after the last key in the map as it is now, so a loop may put and delete. Each step takes
/// logarithmic time, and so does `count()` if no adapter comes before it. An empty bound sets no limit.
#[derive(Clone)]
#[must_use = "an iterator does nothing unless it is consumed"]
pub struct Pairs<'call, 'bounds> {
    view: &'call View,
    range: lockstep_range, // the keys that are left lie after `key` and before `to`
    back: lockstep_bytes,  // the key that next_back() has returned last
    bounds: PhantomData<&'bounds [u8]>,
}

impl<'call, 'bounds> Pairs<'call, 'bounds> {
    /// Only the keys that begin with `prefix`.
    pub fn prefix(mut self, prefix: &'bounds (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.range.prefix = lend(prefix.as_ref());
        self
    }

    /// Only `key` and the keys after it.
    pub fn from(mut self, key: &'bounds (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.range.from = lend(key.as_ref());
        self
    }

    /// Only the keys after `key`, for example for the next page.
    pub fn after(mut self, key: &'bounds (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.range.key = lend(key.as_ref());
        self
    }

    /// Only the keys before `key`.
    pub fn before(mut self, key: &'bounds (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.range.to = lend(key.as_ref());
        self.back = NO_BYTES;
        self
    }

    fn first_of(&self, mut range: lockstep_range) -> Option<(&'call [u8], &'call [u8])> {
        unsafe { (self.view.calls().next)(self.view.raw, &mut range).then(|| (borrow(range.key), borrow(range.value))) }
    }
}

impl<'call> Iterator for Pairs<'call, '_> {
    type Item = (&'call [u8], &'call [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, value) = self.first_of(self.range)?;
        self.range.key = lend(key);
        Some((key, value))
    }

    fn count(self) -> usize {
        self.view.unwind_if_over_budget();
        unsafe { (self.view.calls().count)(self.view.raw, &self.range) as usize }
    }
}

impl DoubleEndedIterator for Pairs<'_, '_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        // `key` is the position of the forward iteration, so the backward iteration moves `to` instead. Only a
        // search that continues after a key can be interrupted.
        let (key, value) = self.first_of(lockstep_range {
            reverse: true,
            key: self.back,
            ..self.range
        })?;
        self.back = lend(key);
        self.range.to = self.back;

        // Stop when the two ends meet.
        (key > unsafe { borrow(self.range.key) }).then_some((key, value))
    }
}

/// An operator's request, for [`Machine::tables`]. Call [`prefix_table`](Self::prefix_table) or [`table`](Self::table)
/// once for each table.
pub struct Page {
    raw: *mut ffi::lockstep_page, // valid while the page exists, as in a View
}

impl Page {
    /// Describe the keys that begin with `prefix` as a table. A row's id is the rest of its key. `to_json` turns an id
    /// and a value into a JSON object.
    pub fn prefix_table(&self, view: &View, name: &str, prefix: &str, to_json: impl Fn(&[u8], &[u8]) -> String) {
        let key_of = |id: &[u8]| [prefix.as_bytes(), id].concat();
        let wanted = key_of(unsafe { borrow((*self.raw).prefix) });
        let pairs = view.pairs().prefix(&wanted).after(prefix);
        unsafe { (*self.raw).seeks_prefix = true };
        if !self.table(name, Some(pairs.clone().count() as u64)) {
            return;
        }

        if let Some(id) = self.id() {
            if let Some(value) = view.get(key_of(id)) {
                self.row(id, to_json(id, value));
            }
            return;
        }

        let add = |(key, value): (&[u8], &[u8])| {
            let id = &key[prefix.len()..];
            self.row(id, to_json(id, value))
        };
        if self.is_reverse() {
            pairs
                .before(&self.after().map(key_of).unwrap_or_default())
                .rev()
                .all(add);
        } else {
            pairs.after(&key_of(self.after().unwrap_or_default())).all(add);
        }
    }

    /// Declare a table, and return whether its rows are wanted. If so, pass the selected rows to [`row`](Self::row).
    pub fn table(&self, name: &str, row_count: Option<u64>) -> bool {
        unsafe { ((*self.raw).add_table)(self.raw, c_text(name).as_ptr(), row_count.unwrap_or(u64::MAX)) }
    }

    /// Offer the next row, as a unique id and a JSON object. Returns false if the page is full.
    pub fn row(&self, id: impl AsRef<[u8]>, json: impl AsRef<[u8]>) -> bool {
        unsafe { ((*self.raw).add_row)(self.raw, lend(id.as_ref()), lend(json.as_ref())) }
    }

    /// The id of the row, if only one is wanted.
    pub fn id(&self) -> Option<&[u8]> {
        Some(unsafe { borrow((*self.raw).id) }).filter(|id| !id.is_empty())
    }

    /// The id after which the page starts. Its row may have been deleted.
    pub fn after(&self) -> Option<&[u8]> {
        Some(unsafe { borrow((*self.raw).after) }).filter(|id| !id.is_empty())
    }

    /// Whether the rows are wanted in descending order.
    pub fn is_reverse(&self) -> bool {
        unsafe { (*self.raw).reverse }
    }
}

/// The members of [`machine!`]. A state machine needs `apply` or a `service`.
// The functions must accept any lifetime, so they cannot keep their arguments.
pub struct Machine {
    /// 1 to 63 of `a-z 0-9 - _`.
    pub name: &'static str,
    /// 1 to 63 printable characters, such as `env!("CARGO_PKG_VERSION")`.
    pub version: &'static str,
    /// Apply a client's command.
    pub apply: Option<fn(&State, command: &[u8]) -> Result>,
    /// Answer a query.
    pub query: Option<fn(&View, query: &[u8]) -> Result>,
    /// A timer is due, and is removed. If this call rejects or panics, the timer becomes a dead letter.
    pub on_timer: Option<fn(&State, name: &[u8], bytes: &[u8]) -> Result>,
    /// A worker has done a job, which is removed. If this call rejects or panics, the answer becomes a dead letter.
    pub on_answer: Option<fn(&State, &Job, answer: &[u8]) -> Result>,
    /// A job's last attempt has failed. Unless this call returns `Ok`, the job stays for `lockstep jobs --retry`.
    pub on_failure: Option<fn(&State, &Job, why: &str) -> Result>,
    /// Create the initial state of a new cluster, at the time of its bootstrap. A rejection keeps the state machine
    /// from starting.
    pub init: Option<fn(&State) -> Result>,
    /// Adapt the map of another version, at an upgrade or a rollback. A rejection stops the upgrade.
    pub convert: Option<fn(&State, from_version: &str) -> Result>,
    /// The state machine's own gRPC service.
    pub service: Option<Service>,
    /// Reject a state that no command may leave. No node makes this call, so the call may visit every key.
    pub invariant: Option<fn(&View) -> Result>,
    /// Set metrics of the state with [`View::metric`]. Each node makes this call after its start, and soon after a
    /// change.
    pub report: Option<fn(&View)>,
    /// Whether this version knows a timer or a queue. An upgrade or a rollback to this version is rejected while other
    /// work is pending. Without this function, `on_timer` and `on_answer` are taken to know every name.
    pub handles: Option<fn(Work) -> bool>,
    /// Set this if no query calls [`View::time_ns`]. Queries then never wait for a tick that refreshes the time.
    pub queries_ignore_time: Option<bool>,
    /// Describe data outside `schema` as tables of JSON rows, for `lockstep list`, `show`, `machine replay --key` and
    /// the dashboard.
    pub tables: Option<fn(&View, &Page) -> Result>,
    /// Check that this version can read the next 1,000 or so rows. The dry run of an upgrade repeats this call after
    /// `convert`, while the old version keeps serving. A rejection stops the upgrade, and a reply becomes a warning.
    pub check: Option<for<'call> fn(&'call View, &mut Check<'call>) -> Result>,
    /// Call `add_key` for each key that `apply` will probably use for this command. This only affects the speed of a
    /// large state. Each replica calls it for other commands, and also for invalid ones, so it must have no other effect.
    pub prefetch: Option<fn(add_key: &mut dyn FnMut(&[u8]), command: &[u8])>,
    /// Up to 64 tables, such as `&[&ITEMS, &ORDERS]`. lockstep maintains their indexes, and the tools show their rows.
    pub schema: Option<&'static [&'static dyn AnyTable]>,
    /// Describes the messages of the rows, like [`Service::descriptors`]. The default is those of the service.
    pub row_descriptors: Option<&'static [u8]>,
    /// The budget of each command, timer and answer; see [`View::allow`]. A budget above the default of 100,000 raises
    /// the CPU limit in proportion, so `u64::MAX` removes both limits.
    pub budget: Option<u64>,
}

/// Export a state machine. Write this once, outside any function.
///
/// After `name` and `version` come any other members of [`Machine`], in any order and without `Some`.
#[macro_export]
macro_rules! machine {
    (name: $name:expr, version: $version:expr $(, $member:ident: $value:expr)* $(,)?) => {
        const _: () = {
            struct __Definition;
            impl $crate::export::Definition for __Definition {
                const MACHINE: $crate::Machine = $crate::Machine {
                    name: $name, version: $version, $($member: Some($value),)* ..$crate::export::EMPTY
                };
            }
            #[export_name = "lockstep_machine"]
            pub static __EXPORT: $crate::export::Export = $crate::export::Export::of::<__Definition>();
        };
    };
}

// --- between Rust and C ---

impl ffi::lockstep_host {
    fn write_log(&self, line: &str) {
        unsafe { (self.log)(self.context, c_text(line).as_ptr()) }
    }

    /// Give the current stack to the fault that the running call is about to report.
    fn record_stack(&self) {
        if !self.has(std::ptr::addr_of!(self.record_stack)) {
            return;
        }

        if let Some(record) = self.record_stack {
            unsafe { record(self.context) }
        }
    }

    /// An older node has a shorter struct.
    fn has<T>(&self, member: *const T) -> bool {
        (member as usize - self as *const Self as usize) < self.size as usize
    }
}

const NO_BYTES: lockstep_bytes = lend(&[]);

const NO_RANGE: lockstep_range = lockstep_range {
    prefix: NO_BYTES,
    from: NO_BYTES,
    to: NO_BYTES,
    reverse: false,
    key: NO_BYTES,
    value: NO_BYTES,
};

const fn lend(bytes: &[u8]) -> lockstep_bytes {
    lockstep_bytes {
        at: bytes.as_ptr(),
        count: bytes.len(),
    }
}

/// The caller chooses a lifetime for which the bytes stay valid.
unsafe fn borrow<'a>(bytes: lockstep_bytes) -> &'a [u8] {
    match bytes.count {
        0 => &[], // `at` may be NULL
        count => std::slice::from_raw_parts(bytes.at, count),
    }
}

/// The same for a C string. A string that is not UTF-8 counts as empty.
unsafe fn borrow_text<'a>(text: *const c_char) -> &'a str {
    CStr::from_ptr(text).to_str().unwrap_or("")
}

/// Replaces zero bytes, at which C would truncate the string.
fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', "?")).unwrap_or_default()
}
