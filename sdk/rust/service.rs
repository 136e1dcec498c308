// SPDX-License-Identifier: Apache-2.0
//! A state machine's own gRPC service: lockstep/service.h.

use crate::ffi::{self, lockstep_call};
use crate::{borrow, lend, message, Result, State, View};
use std::ops::Deref;

/// The API that every node serves as gRPC, and as JSON over HTTP.
///
/// The handlers of [`command`](crate::command), [`query`](crate::query) and the like take and return messages. Those of
/// the constructors of [`Method`] get the bytes of the request, and give the bytes of the response to [`View::reply`].
/// Both reject with a [`status`].
pub struct Service {
    /// The file that `protoc --include_imports --descriptor_set_out` writes, from `include_bytes!`.
    pub descriptors: &'static [u8],
    /// Up to 256 methods. A method of the descriptors that is missing here answers `UNIMPLEMENTED`.
    pub methods: &'static [Method],
}

/// A method of a [`Service`], under a path such as `/bank.v1.Bank/Deposit`. The descriptors say which side streams.
pub struct Method {
    pub(crate) path: &'static str,
    pub(crate) kind: u32,
    pub(crate) http_paths: &'static [&'static str],
    pub(crate) handler: Handler,
}

pub(crate) enum Handler {
    Command(fn(&State, &[u8]) -> Result),
    Query(fn(&View, &[u8]) -> Result),
    NodeQuery(fn(&View, &[u8], &[u8]) -> Result),
    Stream(fn(&Step, Option<&[u8]>) -> Result),
    Typed(fn(), message::Run),
}

impl Method {
    /// A method that goes through the log, and may change the state. Whichever side streams, each message of the client
    /// is one command with one response. If only the requests stream, the client gets the last response.
    pub const fn command(path: &'static str, handler: fn(&State, request: &[u8]) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_COMMAND, Handler::Command(handler))
    }

    /// A command whose client needs the permission `operate` besides `write`.
    pub const fn operator_command(path: &'static str, handler: fn(&State, request: &[u8]) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_OPERATOR_COMMAND, Handler::Command(handler))
    }

    /// A stream of commands that do not wait for each other. After an error, any unanswered message may have been
    /// applied.
    pub const fn pipelined_command(path: &'static str, handler: fn(&State, request: &[u8]) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_PIPELINED_COMMAND, Handler::Command(handler))
    }

    /// A unary query, which sees every command that was answered before.
    pub const fn query(path: &'static str, handler: fn(&View, request: &[u8]) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_QUERY, Handler::Query(handler))
    }

    /// A unary query that runs immediately, even without a quorum. `node` is the called node's
    /// `lockstep.v1.LocateResponse`.
    pub const fn node_query(path: &'static str, handler: fn(&View, request: &[u8], node: &[u8]) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_NODE_QUERY, Handler::NodeQuery(handler))
    }

    /// A query of which either side streams. The handler runs for each message of the client, and with `None` whenever
    /// the previous [`Step`] has asked for another. The stream ends after a step that asks for no other, once the
    /// client has closed its side.
    ///
    /// If only the requests stream, each step has a message and one response, and the client gets the last response.
    /// [`Step::resume`] then only leaves the cursor for the next message. A unary method needs this handler only for
    /// [`Step::announce`].
    pub const fn streaming_query(path: &'static str, handler: fn(&Step, request: Option<&[u8]>) -> Result) -> Self {
        Self::new(path, ffi::LOCKSTEP_METHOD_QUERY, Handler::Stream(handler))
    }

    /// Serve the method as JSON also under these paths, such as `&["/deposit"]`.
    pub const fn http_paths(self, http_paths: &'static [&'static str]) -> Self {
        Self { http_paths, ..self }
    }

    pub(crate) const fn new(path: &'static str, kind: u32, handler: Handler) -> Self {
        Self {
            path,
            kind,
            http_paths: &[],
            handler,
        }
    }

    /// `state` must belong to a call of this method, because only a query of a service has a `lockstep_call`.
    pub(crate) unsafe fn run(&self, state: &State, request: &[u8]) -> Result {
        match self.handler {
            Handler::Command(handler) => handler(state, request),
            Handler::Query(handler) => handler(state, request),
            Handler::NodeQuery(handler) => handler(state, request, borrow((*(*state.raw).call).node)),
            Handler::Stream(handler) => {
                let step = Step::of(state);
                handler(&step, step.has_request().then_some(request))
            }
            Handler::Typed(function, run) => run(function, state, request),
        }
    }
}

/// The [`View`] of one step of a streaming query.
///
/// The state machine keeps nothing about a stream. A step leaves a *cursor* of up to 1 MiB, which tells the next step
/// where to continue.
pub struct Step {
    view: View,
    call: *mut lockstep_call, // valid while the view exists
}

impl Deref for Step {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl Step {
    /// `state` must belong to a query of a service, and outlive the result.
    pub(crate) unsafe fn of(state: &State) -> Self {
        Self {
            view: View { raw: state.raw },
            call: (*state.raw).call,
        }
    }

    pub(crate) fn has_request(&self) -> bool {
        unsafe { (*self.call).has_request }
    }

    /// The cursor that the previous step has left; otherwise empty.
    pub fn cursor(&self) -> &[u8] {
        unsafe { borrow((*self.call).cursor) }
    }

    /// The time since the stream's first step, by this node's clock.
    pub fn age_ns(&self) -> u64 {
        unsafe { (*self.call).age_ns }
    }

    /// Send a response, even an empty one. Bytes that [`View::reply`] has added before are the beginning of the
    /// response.
    pub fn send(&self, response: impl AsRef<[u8]>) {
        let _always_ok = self.reply(response);
        unsafe { ((*self.call).send)(self.call) }
    }

    /// Send the response of a unary method in parts: it has exactly `rest_bytes` after those that [`View::reply`] has
    /// added. Call this once, in the first step. Each step then adds some bytes, and ends with [`Step::resume`] unless
    /// all are added.
    pub fn announce(&self, rest_bytes: u64) {
        unsafe { ((*self.call).announce)(self.call, rest_bytes) }
    }

    /// Ask for another step after an event whose name begins with the prefix, or after about a second. No event is
    /// missed. Always returns `Ok`, so that a step can end with this call.
    pub fn wait(&self, cursor: impl AsRef<[u8]>, prefix: impl AsRef<[u8]>) -> Result {
        self.wait_any(cursor, &[prefix])
    }

    /// Like [`Step::wait`], for any of several prefixes. Without a prefix, the next step comes immediately.
    pub fn wait_any(&self, cursor: impl AsRef<[u8]>, prefixes: &[impl AsRef<[u8]>]) -> Result {
        let lent: Vec<_> = prefixes.iter().map(|prefix| lend(prefix.as_ref())).collect();
        unsafe { ((*self.call).resume)(self.call, lend(cursor.as_ref()), lent.as_ptr(), lent.len()) };
        Ok(())
    }

    /// Ask for another step immediately, like `lockstep_continue()` in C. Commands run between two steps. Always
    /// returns `Ok`.
    pub fn resume(&self, cursor: impl AsRef<[u8]>) -> Result {
        self.wait_any(cursor, &[""; 0])
    }
}

/// gRPC's status codes, for a method of a service: `Refusal::new(status::NOT_FOUND, "there is no such account")`.
#[allow(missing_docs)]
pub mod status {
    pub const CANCELLED: u16 = 1;
    pub const UNKNOWN: u16 = 2;
    pub const INVALID_ARGUMENT: u16 = 3;
    pub const DEADLINE_EXCEEDED: u16 = 4;
    pub const NOT_FOUND: u16 = 5;
    pub const ALREADY_EXISTS: u16 = 6;
    pub const PERMISSION_DENIED: u16 = 7;
    pub const RESOURCE_EXHAUSTED: u16 = 8;
    pub const FAILED_PRECONDITION: u16 = 9;
    pub const ABORTED: u16 = 10;
    pub const OUT_OF_RANGE: u16 = 11;
    pub const UNIMPLEMENTED: u16 = 12;
    pub const INTERNAL: u16 = 13;
    pub const UNAVAILABLE: u16 = 14;
    pub const DATA_LOSS: u16 = 15;
    pub const UNAUTHENTICATED: u16 = 16;
}
