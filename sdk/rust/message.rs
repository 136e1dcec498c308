// SPDX-License-Identifier: Apache-2.0
//! Messages, and the methods of a service whose handlers take and return them.

use crate::ffi;
use crate::service::{Handler, Method, Step};
use crate::{status, Refusal, Result, State, View};
use std::marker::PhantomData;
use std::mem::transmute;
use std::ops::Deref;

/// A request, a response or a row, in the protobuf wire format.
///
/// With the feature `prost`, every type that prost generates is a `Message`. For another library, implement this trait.
pub trait Message: Sized + 'static {
    /// Encode the message. Equal messages must have equal bytes on every replica, so a map must be in key order.
    ///
    /// [`from_bytes`](Self::from_bytes) must accept the result. prost writes any depth but reads only 100 levels of
    /// nested messages, so for a deeper message this function panics, which fails the call.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decode a message, or reject with `INVALID_ARGUMENT`.
    fn from_bytes(bytes: &[u8]) -> Result<Self>;

    /// Encode a message that is not stored, such as a response, or one that is checked separately.
    #[doc(hidden)]
    fn to_unchecked_bytes(&self) -> Vec<u8> {
        self.to_bytes()
    }

    /// Check that an encoded message can be decoded. The error continues a sentence about the message.
    #[doc(hidden)]
    fn check_readable(bytes: &[u8]) -> std::result::Result<(), String> {
        Self::from_bytes(bytes)
            .map(drop)
            .map_err(|refusal| unreadable::<Self>(refusal.why()))
    }
}

fn unreadable<M>(cause: &str) -> String {
    format!("could not be read again as {}: {cause}", std::any::type_name::<M>())
}

/// The levels of nested messages that prost reads, unless its feature `no-recursion-limit` is on.
#[cfg(feature = "prost")]
const PROST_LEVELS_MAX: usize = 100;

#[cfg(feature = "prost")]
impl<M: prost::Message + Default + 'static> Message for M {
    #[track_caller]
    fn to_bytes(&self) -> Vec<u8> {
        let bytes = self.encode_to_vec();
        if let Err(cause) = Self::check_readable(&bytes) {
            panic!("the message {cause}");
        }
        bytes
    }

    // The text is fixed, so that a reply does not depend on the release of prost.
    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        Self::decode(bytes).map_err(|_| Refusal::new(status::INVALID_ARGUMENT, "the message is malformed"))
    }

    fn to_unchecked_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    // The types that prost generates hold no invalid string and lack no required field, so only the depth matters.
    fn check_readable(bytes: &[u8]) -> std::result::Result<(), String> {
        if crate::wire::may_nest(bytes, PROST_LEVELS_MAX + 1) && Self::decode(bytes).is_err() {
            return Err(unreadable::<Self>(&format!(
                "it has more than {PROST_LEVELS_MAX} levels of nested messages"
            )));
        }
        Ok(())
    }
}

/// [`Method::command`] with messages: `command("/shop.v1.Shop/Restock", restock)`.
pub const fn command<Request: Message, Response: Message>(
    path: &'static str,
    handler: fn(&State, Request) -> Result<Response>,
) -> Method {
    let run: Run = |function, state, request| {
        let handler = unsafe { transmute::<fn(), fn(&State, Request) -> Result<Response>>(function) };
        state.reply(handler(state, read_request(request)?)?.to_unchecked_bytes())
    };
    typed(path, ffi::LOCKSTEP_METHOD_COMMAND, handler as *const (), run)
}

/// [`Method::operator_command`] with messages.
pub const fn operator_command<Request: Message, Response: Message>(
    path: &'static str,
    handler: fn(&State, Request) -> Result<Response>,
) -> Method {
    Method {
        kind: ffi::LOCKSTEP_METHOD_OPERATOR_COMMAND,
        ..command(path, handler)
    }
}

/// [`Method::pipelined_command`] with messages.
pub const fn pipelined_command<Request: Message, Response: Message>(
    path: &'static str,
    handler: fn(&State, Request) -> Result<Response>,
) -> Method {
    Method {
        kind: ffi::LOCKSTEP_METHOD_PIPELINED_COMMAND,
        ..command(path, handler)
    }
}

/// [`Method::query`] with messages: `query("/shop.v1.Shop/GetOrder", get_order)`.
pub const fn query<Request: Message, Response: Message>(
    path: &'static str,
    handler: fn(&View, Request) -> Result<Response>,
) -> Method {
    let run: Run = |function, state, request| {
        let handler = unsafe { transmute::<fn(), fn(&View, Request) -> Result<Response>>(function) };
        state.reply(handler(state, read_request(request)?)?.to_unchecked_bytes())
    };
    typed(path, ffi::LOCKSTEP_METHOD_QUERY, handler as *const (), run)
}

/// [`Method::streaming_query`] with messages. The request is `None` in a step that resumes the stream.
pub const fn streaming_query<Request: Message, Response: Message>(
    path: &'static str,
    handler: fn(&Stream<Response>, Option<Request>) -> Result,
) -> Method {
    let run: Run = |function, state, request| {
        let handler = unsafe { transmute::<fn(), fn(&Stream<Response>, Option<Request>) -> Result>(function) };
        let step = unsafe { Step::of(state) };
        let request = step.has_request().then(|| read_request(request)).transpose()?;
        handler(&Stream(step, PhantomData), request)
    };
    typed(path, ffi::LOCKSTEP_METHOD_QUERY, handler as *const (), run)
}

/// A [`Step`] that sends messages.
pub struct Stream<Response>(Step, PhantomData<Response>);

impl<Response> Deref for Stream<Response> {
    type Target = Step;

    fn deref(&self) -> &Step {
        &self.0
    }
}

impl<Response: Message> Stream<Response> {
    /// Send a response.
    pub fn send(&self, response: &Response) {
        self.0.send(response.to_unchecked_bytes());
    }
}

/// Restores the real type of `function`, and calls it. A constant cannot hold a closure with captures, so a method
/// keeps the author's handler without its type, beside the one function that knows that type.
pub(crate) type Run = unsafe fn(function: fn(), &State, request: &[u8]) -> Result;

const fn typed(path: &'static str, kind: u32, handler: *const (), run: Run) -> Method {
    let function = unsafe { transmute::<*const (), fn()>(handler) };
    Method::new(path, kind, Handler::Typed(function, run))
}

/// The rejection is the same as in C++, so that an upgrade between the languages changes no answer.
fn read_request<Request: Message>(bytes: &[u8]) -> Result<Request> {
    Request::from_bytes(bytes).map_err(|_| Refusal::new(status::INVALID_ARGUMENT, "the request is malformed"))
}
