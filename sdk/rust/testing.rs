// SPDX-License-Identifier: Apache-2.0
//! Unit tests for `cargo test`. They run your real plugin in `lockstep machine run`, so `lockstep` must be in `PATH`.
//!
//! ```text
//! let mut shop = TestMachine::start();
//! let order: Order = shop.call("Pay", &request)?;
//! shop.advance(Duration::from_secs(60));
//! shop.answer("shipping", "track-1")?;
//! ```
//!
//! A rejection is an `Err`, and so is a handler's panic, with the code 1002. A crash, a violated invariant, a failed
//! timer or an unknown method fails the test.

use crate::json::Json;
use crate::{status, Message, Refusal, Result};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// A state machine with a fresh state, in a process of its own. Its clock begins at 2025-01-01 00:00 UTC, and moves
/// only when you move it.
pub struct TestMachine {
    process: Child,
    output: BufReader<ChildStdout>,
    sender: String, // the prefix of a line that names the client
    time_ns: u64,
    events: Vec<Event>,
}

/// An event that the state machine has emitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The first argument of [`State::emit`](crate::State::emit).
    pub name: Vec<u8>,
    /// The second argument.
    pub data: Vec<u8>,
}

/// A job that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenJob {
    /// The id that [`State::job`](crate::State::job) has returned.
    pub id: String,
    /// The bytes that it was given.
    pub request: Vec<u8>,
}

impl TestMachine {
    /// Build the package under test with its default features, and start it. All tests share one build.
    #[track_caller]
    pub fn start() -> Self {
        static PLUGIN: Mutex<Option<PathBuf>> = Mutex::new(None);

        let mut plugin = PLUGIN.lock().unwrap_or_else(PoisonError::into_inner);
        let path = plugin.get_or_insert_with(build_plugin).clone();
        drop(plugin);
        Self::open(path)
    }

    /// Start a plugin that is already built.
    #[track_caller]
    pub fn open(plugin: impl AsRef<Path>) -> Self {
        let mut process = Command::new("lockstep")
            .args(["machine", "run", "-o", "json", "--end-marks"])
            .arg(Path::new(".").join(plugin))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("cannot run lockstep; add its directory to PATH");

        let mut machine = Self {
            output: BufReader::new(process.stdout.take().expect("the output is a pipe")),
            process,
            sender: String::new(),
            time_ns: 0,
            events: Vec::new(),
        };
        machine.run(""); // reads the clock, and fails if the plugin has not loaded
        machine
    }

    /// Call a method that has one response. `method` is a name such as `"Pay"` or `"Shop/Pay"`, or a full path.
    #[track_caller]
    pub fn call<Response: Message>(&mut self, method: &str, request: &impl Message) -> Result<Response> {
        let mut responses = self.stream(method, request)?;
        assert!(responses.len() == 1, "{method} is not a method with one response");
        Ok(responses.remove(0))
    }

    /// Run the first step of a streaming query, and return its responses.
    #[track_caller]
    pub fn stream<Response: Message>(&mut self, method: &str, request: &impl Message) -> Result<Vec<Response>> {
        let call = self.request(&format!("{method} {}", hex(&request.to_unchecked_bytes())))?;

        let mut responses = Vec::new();
        for encoded in call.list("encoded_responses") {
            match Response::from_bytes(&encoded.bytes("data")) {
                Ok(response) => responses.push(response),
                Err(_) => panic!("{method} does not return a {}", std::any::type_name::<Response>()),
            }
        }
        Ok(responses)
    }

    /// Send a command to [`Machine::apply`](crate::Machine), and return the reply.
    #[track_caller]
    pub fn propose(&mut self, command: impl AsRef<[u8]>) -> Result<Vec<u8>> {
        Ok(self.request(&hex(command.as_ref()))?.bytes("reply"))
    }

    /// Send a query to [`Machine::query`](crate::Machine), and return the reply.
    #[track_caller]
    pub fn query(&mut self, query: impl AsRef<[u8]>) -> Result<Vec<u8>> {
        Ok(self.request(&format!("? {}", hex(query.as_ref())))?.bytes("reply"))
    }

    /// Make the following calls as the client with this name. The default is empty.
    #[track_caller]
    pub fn set_client(&mut self, name: &str) {
        assert!(!name.contains(char::is_whitespace), "the name may not contain spaces");
        self.sender = if name.is_empty() {
            String::new()
        } else {
            format!("@{name} ")
        };
    }

    /// The log time, in ns since 1970.
    pub fn time_ns(&self) -> u64 {
        self.time_ns
    }

    /// Move the clock, and fire each timer at its due time.
    #[track_caller]
    pub fn advance(&mut self, duration: Duration) {
        self.run(&format!("+ {}ns", duration.as_nanos()));
    }

    /// Move the clock as an outage does: the timers fire late, and [`State::resumed_ns`](crate::State) changes.
    #[track_caller]
    pub fn outage(&mut self, duration: Duration) {
        self.run(&format!("++ {}ns", duration.as_nanos()));
    }

    /// The jobs of a queue, the oldest first.
    #[track_caller]
    pub fn jobs(&mut self, queue: &str) -> Vec<OpenJob> {
        let listed = self.request(&format!("? .jobs {queue}")).expect("cannot list the jobs");
        listed.list("jobs").iter().map(open_job).collect()
    }

    /// Take the oldest waiting job of a queue, answer it as a worker would, and return it. Panics if no job waits. If
    /// the answer becomes a dead letter, the `Err` has the code `UNKNOWN` and the text of the handler's rejection.
    #[track_caller]
    pub fn answer(&mut self, queue: &str, answer: impl AsRef<[u8]>) -> Result<OpenJob> {
        self.work(queue, &format!(".work {queue} {}", hex(answer.as_ref())))
    }

    /// Like [`answer`](Self::answer), but fail the attempt. Move the clock to reach the job's next attempt.
    #[track_caller]
    pub fn fail(&mut self, queue: &str, why: &str) -> Result<OpenJob> {
        self.work(queue, &format!(".fail {queue} {why}"))
    }

    /// The events since the previous call of this function, including those that lockstep itself emits.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    #[track_caller]
    fn work(&mut self, queue: &str, line: &str) -> Result<OpenJob> {
        let mut commands = self.run(&format!("{}{line}", self.sender)).into_iter();
        let taken = outcome(commands.next().expect("lockstep has printed no result"))?;
        let job = match taken.list("jobs").first() {
            Some(job) => open_job(job),
            None => panic!("no job waits in the queue {queue}"),
        };

        // The worker's command succeeds even if the handler rejects it.
        let ended = outcome(commands.next().expect("lockstep has printed no result"))?;
        if dead_letter(&ended).is_some() {
            return Err(Refusal::new(status::UNKNOWN, ended.text("reply").to_owned()));
        }
        Ok(job)
    }

    #[track_caller]
    fn request(&mut self, line: &str) -> Result<Json> {
        let mut results = self.run(&format!("{}{line}", self.sender)).into_iter();
        outcome(results.next().expect("lockstep has printed no result"))
    }

    /// Run one line of a script, and return the results of its commands and queries.
    #[track_caller]
    fn run(&mut self, line: &str) -> Vec<Json> {
        assert!(!line.contains(['\n', '\r']), "{line:?} contains a line break");

        // If the process has exited, its remaining output says why.
        let input = self.process.stdin.as_mut().expect("the input is a pipe");
        let _ = input.write_all(format!("{line}\n").as_bytes());

        let mut results = Vec::new();
        for text in (&mut self.output).lines() {
            let text = text.expect("cannot read the output of lockstep");
            let object = Json::parse(&text).expect("lockstep has printed invalid JSON");
            assert!(object.get("error").is_none(), "{}", object.text("text"));

            self.events.extend(object.list("events").iter().map(|event| Event {
                name: event.bytes("name"),
                data: event.bytes("content"),
            }));
            match object.text("kind") {
                "command" | "query" => results.push(object),
                "end" => {
                    self.time_ns = object.number("time_ns");
                    return results;
                }
                _ => {
                    if let Some(letter) = dead_letter(&object) {
                        panic!("a timer has become a dead letter: {letter}");
                    }
                }
            }
        }
        panic!("lockstep machine run has exited; see its messages above");
    }
}

impl Drop for TestMachine {
    /// The process exits at the end of its input. After a panic, it may still be writing output.
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = io::copy(&mut self.output, &mut io::sink());
        let _ = self.process.wait();
    }
}

/// Build the `cdylib`, which `cargo test` does not do, and return its path.
fn build_plugin() -> PathBuf {
    let variable = |name| std::env::var_os(name).expect("run this test with cargo test");
    let manifest = Path::new(&variable("CARGO_MANIFEST_DIR")).join("Cargo.toml");

    // With the profile of the test, the dependencies are already built.
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let output = Command::new(variable("CARGO"))
        .args(["build", "--lib", "--quiet", "--message-format=json-render-diagnostics"])
        .args(["--profile", profile, "--manifest-path"])
        .arg(&manifest)
        .output()
        .expect("cannot run cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let messages = String::from_utf8_lossy(&output.stdout);
    let messages: Vec<_> = messages.lines().filter_map(Json::parse).collect();
    let plugin = messages
        .iter()
        .filter(|message| Path::new(message.text("manifest_path")) == manifest)
        .flat_map(|message| message.list("filenames"))
        .map(Json::as_text)
        .find(|file| file.ends_with(".so"));
    PathBuf::from(plugin.expect(r#"Cargo.toml needs crate-type = ["cdylib"] under [lib]"#))
}

fn outcome(result: Json) -> Result<Json> {
    match result.number("code") {
        0 => Ok(result),
        code => Err(Refusal {
            code: code as u16,
            why: String::from_utf8_lossy(&result.bytes("reply")).into_owned().into(),
            details: result.list("details").iter().map(detail).collect(),
        }),
    }
}

fn detail(detail: &Json) -> crate::Detail {
    crate::Detail {
        type_name: detail.text("type").into(),
        message: detail.bytes("data"),
    }
}

fn dead_letter(result: &Json) -> Option<&str> {
    let mut events = result.list("events").iter();
    let event = events.find(|event| event.text("name") == ".dead-letter")?;
    Some(event.text("content"))
}

fn open_job(job: &Json) -> OpenJob {
    OpenJob {
        id: job.text("job").into(),
        request: job.bytes("data"),
    }
}

/// The notation of a script for arbitrary bytes.
fn hex(bytes: &[u8]) -> String {
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("% {digits}")
}
