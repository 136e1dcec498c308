// SPDX-License-Identifier: Apache-2.0
//! A service for test_languages.py, with the methods of tests/support/service_machine.proto. Only a note's text is
//! used.
#![forbid(unsafe_code)]

use lockstep_state::{status, Method, Refusal, Result, Service, State, Step, View};

lockstep_state::machine! {
    name: "counter",
    version: "1",
    service: Service {
        descriptors: include_bytes!(env!("DESCRIPTORS")),
        methods: &[
            Method::command("/test.v1.Counter/Add", add).http_paths(&["/add", "/v1/add"]),
            Method::pipelined_command("/test.v1.Counter/AddEach", add),
            Method::operator_command("/test.v1.Counter/Unserved", add),
            Method::query("/test.v1.Counter/Get", get),
            Method::node_query("/test.v1.Counter/Node", |view, _, node| {
                view.reply(note(&[b'0' + !node.is_empty() as u8]))
            }),
            Method::streaming_query("/test.v1.Counter/Follow", follow),
            Method::streaming_query("/test.v1.Counter/Talk", spell),
            Method::command("/test.v1.Counter/AddAll", add),
            Method::command("/test.v1.Counter/AddOnce", add),
            Method::streaming_query("/test.v1.Counter/Count", join),
        ],
    },
}

fn note(text: &[u8]) -> Vec<u8> {
    [&[0x0a, text.len() as u8], text].concat()
}

fn text(note: &[u8]) -> Result<&[u8]> {
    match note {
        [0x0a, bytes, text @ ..] if usize::from(*bytes) == text.len() => Ok(text),
        _ => Err(Refusal::new(status::INVALID_ARGUMENT, "a note needs a text")),
    }
}

fn add(state: &State, request: &[u8]) -> Result {
    let all = [state.get("text").unwrap_or_default(), text(request)?].concat();
    state.put("text", &all);
    state.emit("text", "");
    state.reply(note(&all))
}

fn get(view: &View, request: &[u8]) -> Result {
    assert!(request.is_empty(), "on purpose");
    view.reply(note(
        view.get("text")
            .ok_or(Refusal::new(status::NOT_FOUND, "there is no text"))?,
    ))
}

/// Send an empty note, and then the whole text whenever the text has changed.
fn follow(step: &Step, request: Option<&[u8]>) -> Result {
    if request.is_some() {
        step.send("");
    }
    let all = step.get("text").unwrap_or_default();
    if all != step.cursor() {
        assert!(request.is_some() || step.age_ns() > 0);
        step.send(note(all));
    }
    step.wait(all, "text")
}

/// Send one letter of the request in each step.
fn spell(step: &Step, request: Option<&[u8]>) -> Result {
    match request.map_or(Ok(step.cursor()), text)? {
        [] => Ok(()),
        [letter, rest @ ..] => {
            step.send(note(&[*letter]));
            step.resume(rest)
        }
    }
}

/// Answer with the texts of all requests so far.
fn join(step: &Step, request: Option<&[u8]>) -> Result {
    let all = [step.cursor(), text(request.unwrap())?].concat();
    step.send(note(&all));
    step.resume(all)
}
