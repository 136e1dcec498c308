// SPDX-License-Identifier: Apache-2.0
//! Tables, typed handlers and the test support of the crate, without prost. test_rust.py runs `cargo test` on this file.
use lockstep_state::{command, key, query, streaming_query};
use lockstep_state::{Index, Job, Message, Refusal, Result, Service, State, Stream, Table, View};

/// test.v1.Note, with only a short text. As a row, the text is "ID RANK TAG...".
#[derive(Debug, PartialEq)]
struct Note(String);

impl Message for Note {
    fn to_bytes(&self) -> Vec<u8> {
        let (low, high) = (self.0.len() as u8 & 0x7f, (self.0.len() >> 7) as u8);
        let head = if high == 0 {
            vec![0x0a, low]
        } else {
            vec![0x0a, low | 0x80, high]
        };
        [&head, self.0.as_bytes()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        match bytes {
            [0x0a, 0x80..=0xff, _, text @ ..] | [0x0a, _, text @ ..] => Ok(Note(String::from_utf8_lossy(text).into())),
            _ => Err(Refusal::new(3, "malformed")),
        }
    }
}

impl Note {
    fn word(&self, number: usize) -> Option<&str> {
        self.0.split(' ').nth(number)
    }

    fn rank(&self) -> i32 {
        self.word(1).unwrap().parse().unwrap()
    }
}

const BY_RANK: Index<Note> = Index::<Note>::new("rank", |note| key!(note.rank())).unique();
const BY_FIRST_TAG: Index<Note> = Index::optional("first", |note| note.word(2).map(|tag| key!(tag, note.rank())));
const BY_TAG: Index<Note> = Index::repeated("tag", |note| note.0.split(' ').skip(2).map(|tag| key!(tag)).collect());
const NOTES: Table<Note> = Table::new("note", "test.v1.Note").indexes(&[BY_RANK, BY_FIRST_TAG, BY_TAG]);

/// A mistake: the same table with another type of rows.
const OTHERS: Table<Other> = Table::new("note", "");
struct Other;

impl Message for Other {
    fn to_bytes(&self) -> Vec<u8> {
        Vec::new()
    }

    fn from_bytes(_: &[u8]) -> Result<Self> {
        Err(Refusal::new(3, "malformed"))
    }
}

fn add(state: &State, note: Note) -> Result<Note> {
    NOTES.replace(state, note.word(0).unwrap(), &note)?;
    Ok(note)
}

fn rejection(why: String) -> Refusal {
    Refusal::new(10, why)
        .with_detail("test.v1.Note", &Note("\u{e9}".into()))
        .with_detail("test.v1.Other", &Other)
}

fn ids<'call>(rows: impl Iterator<Item = (&'call [u8], Note)>) -> String {
    rows.map(|(id, _)| String::from_utf8_lossy(id)).collect()
}

fn get(view: &View, request: Note) -> Result<Note> {
    let ranks = NOTES.scan_index(view, &BY_RANK);
    let argument = request.word(1).unwrap_or("");

    Ok(Note(match request.word(0).unwrap() {
        "reject" => return Err(rejection(view.client().into())),
        "row" => NOTES.get(view, argument).map_or("none".into(), |note| note.0),
        "find" => format!("{:?}", NOTES.find(view, &BY_RANK, key!(request.rank()))?),
        "ids" => ids(NOTES.scan(view).from("b")),
        "ranks" => ids(ranks),
        "reverse" => ids(ranks.rev()),
        "bounds" => ids(ranks.from(key!(-1)).before(key!(10_u64))),
        "first" => ids(NOTES.scan_index(view, &BY_FIRST_TAG).prefix(key!("y"))),
        "tags" => ids(NOTES.scan_index(view, &BY_TAG)),
        "count" => format!("{} {}", ranks.from(key!(0)).count(), NOTES.is_ready(view, &BY_RANK)),
        "empty" => ranks.page("", 0)?.next_page_token,
        _ => {
            let page = ranks.page(argument, 2)?;
            format!("{} {}", page.rows.len(), page.next_page_token)
        }
    }))
}

fn follow(stream: &Stream<Note>, request: Option<Note>) -> Result {
    for (_, note) in NOTES.scan(stream).prefix(request.unwrap().0) {
        stream.send(&note);
    }
    Ok(())
}

fn apply(state: &State, command: &[u8]) -> Result {
    state.prefetch(&[command; 20]); // more than the limit

    match command {
        b"delete a" => return write!(state, "{} {}", NOTES.delete(state, "a"), NOTES.contains(state, "a")),
        b"ignore" => _ = NOTES.replace(state, "z", &Note("z 9".into())),
        b"read other" => _ = OTHERS.get(state, "a"),
        b"write other" => OTHERS.replace(state, "a", &Other)?,
        b"reject" => return Err(rejection("no".into())),
        b"break" => state.put("broken", ""),
        b"crash" => std::process::abort(),
        b"chatter" => (2..1_500).for_each(|number| {
            state.set_timer(key!(number), state.time_ns() + number * 1_000_000_000, "");
        }),
        [b'@', data @ ..] => state.set_timer("alarm", state.time_ns() + 1_000_000_000, data),
        [b'&', request @ ..] => _ = state.job("mail", request),
        _ => state.emit(format!("by {}", state.client()), command),
    }
    state.reply(command)
}

fn on_timer(state: &State, _name: &[u8], data: &[u8]) -> Result {
    assert!(data != b"panic");
    state.put("last", state.time_ns().to_string());
    Ok(())
}

fn on_answer(state: &State, job: &Job, answer: &[u8]) -> Result {
    state.put("last", [job.request, answer].concat());
    answer.first().map(drop).ok_or(Refusal::new(7, "no answer"))
}

lockstep_state::machine! {
    name: "notes",
    version: "1",
    apply: apply,
    query: |view, key| view.reply(view.get(key).unwrap_or_default()),
    on_timer: on_timer,
    on_answer: on_answer,
    invariant: |view| view.get("broken").map_or(Ok(()), |_| Err(Refusal::new(1, "a key is broken"))),
    schema: &[&NOTES],
    service: Service {
        descriptors: include_bytes!(env!("DESCRIPTORS")),
        methods: &[
            command("/test.v1.Counter/Add", add),
            query("/test.v1.Counter/Get", get),
            streaming_query("/test.v1.Counter/Follow", follow),
        ],
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockstep_state::status::{ALREADY_EXISTS, INVALID_ARGUMENT, UNKNOWN};
    use lockstep_state::testing::{Event, TestMachine};
    use std::time::Duration;

    fn call(machine: &mut TestMachine, method: &str, text: &str) -> Result<String> {
        machine.call(method, &Note(text.into())).map(|note: Note| note.0)
    }

    fn filled() -> TestMachine {
        let mut machine = TestMachine::start();
        for row in ["a 10 y x", "b -1 y", "c 9"] {
            assert_eq!(call(&mut machine, "Add", row).unwrap(), row);
        }
        machine
    }

    #[test]
    fn keys_have_the_encoding_of_the_c_header() {
        let key = key!("a\0\x01\x02", -2, u64::MAX, true, key!(i64::MIN, b""));
        assert_eq!(key.as_ref(), std::fs::read("key.bin").unwrap());
    }

    #[test]
    fn rows_are_found_by_id_and_by_each_kind_of_index() {
        let mut machine = filled();
        for (request, expected) in [
            ("row b", "b -1 y"),
            ("row z", "none"),
            ("find 9", r#"Some(Note("c 9"))"#),
            ("find 8", "None"),
            ("ids", "bc"),
            ("ranks", "bca"),
            ("reverse", "acb"),
            ("bounds", "bc"),
            ("first", "ba"),
            ("tags", "aab"),
            ("count", "2 true"),
        ] {
            assert_eq!(call(&mut machine, "Get", request).unwrap(), expected, "{request}");
        }
    }

    #[test]
    fn writes_maintain_the_indexes() -> Result {
        let mut machine = filled();
        call(&mut machine, "Add", "b 11")?;
        assert_eq!(machine.propose("delete a")?, b"true false");

        assert_eq!(call(&mut machine, "Get", "ranks")?, "cb");
        assert_eq!(call(&mut machine, "Get", "tags")?, "");
        Ok(())
    }

    #[test]
    fn a_page_token_leads_to_the_next_page() -> Result {
        let mut machine = filled();
        let first = call(&mut machine, "Get", "page")?;
        assert_eq!(call(&mut machine, "Get", &first.replacen('2', "page", 1))?, "1 ");

        for request in ["page 00", "empty"] {
            assert_eq!(call(&mut machine, "Get", request).unwrap_err().code(), INVALID_ARGUMENT);
        }
        Ok(())
    }

    #[test]
    fn a_failed_operation_rejects_the_call_even_if_it_is_ignored() {
        let mut machine = filled();
        let duplicate = call(&mut machine, "Add", "d 9").unwrap_err();
        assert_eq!(duplicate.code(), ALREADY_EXISTS);
        assert!(duplicate.why().ends_with("note.rank"));

        assert_eq!(machine.propose("ignore"), Err(duplicate));
        assert_eq!(call(&mut machine, "Add", " 1").unwrap_err().code(), INVALID_ARGUMENT);
    }

    #[test]
    fn a_panic_in_an_index_and_a_wrong_row_type_fail_only_their_call() -> Result {
        let mut machine = filled();
        assert_eq!(call(&mut machine, "Add", "d nine").unwrap_err().code(), 1002);

        for command in ["read other", "write other"] {
            assert_eq!(machine.propose(command).unwrap_err().code(), 1002);
        }
        assert_eq!(call(&mut machine, "Get", "ranks")?, "bca");
        Ok(())
    }

    #[test]
    fn a_stream_sends_messages() -> Result {
        let notes: Vec<Note> = filled().stream("Follow", &Note("".into()))?;
        assert_eq!(notes.iter().map(Note::rank).collect::<Vec<_>>(), [10, -1, 9]);
        Ok(())
    }

    #[test]
    fn only_a_method_rejects_with_details() {
        let mut machine = TestMachine::start();
        machine.set_client("gw/ada");

        assert_eq!(call(&mut machine, "Get", "reject"), Err(rejection("gw/ada".into())));
        assert_eq!(machine.propose("reject"), Err(Refusal::new(10, "no")));
    }

    #[test]
    fn any_bytes_pass_through_commands_and_events() -> Result {
        let mut machine = TestMachine::start();
        machine.set_client("ada");

        let text = "\0\x01\x08\t\n\x0c\r \"\\/\x7f\u{e9}\u{2028}\u{1f600}";
        for bytes in [text.as_bytes(), b"\xff", b"\xfb\xff", b"\xfb\xef\xbe\0", b""] {
            assert_eq!(machine.propose(bytes)?, bytes);

            let name = "by ada".into();
            assert_eq!(
                machine.take_events(),
                [Event {
                    name,
                    data: bytes.into()
                }]
            );
        }
        Ok(())
    }

    #[test]
    fn timers_fire_on_time_or_after_an_outage() -> Result {
        for (pass, seconds) in [(TestMachine::advance as fn(&mut _, _), 1), (TestMachine::outage, 60)] {
            let mut machine = TestMachine::start();
            let start_ns = machine.time_ns();
            machine.propose("@")?;
            pass(&mut machine, Duration::from_secs(60));

            assert_eq!(machine.time_ns(), start_ns + 60_000_000_000);
            assert_eq!(
                machine.query("last")?,
                (start_ns + seconds * 1_000_000_000).to_string().as_bytes()
            );
        }
        Ok(())
    }

    #[test]
    fn jobs_are_listed_answered_and_failed() -> Result {
        let mut machine = TestMachine::start();
        for command in [b"&\xff", b"&b", b"&c"] {
            machine.propose(command)?;
        }
        let jobs = machine.jobs("mail");
        assert_eq!(jobs.len(), 3);

        assert_eq!(machine.answer("mail", b"\xfe")?, jobs[0]);
        assert_eq!(machine.query("last")?, b"\xff\xfe");
        assert_eq!(machine.answer("mail", ""), Err(Refusal::new(UNKNOWN, "no answer")));
        assert_eq!(machine.fail("mail", "the box is full")?, jobs[2]);
        assert_eq!(machine.jobs("mail"), jobs[2..]);
        Ok(())
    }

    #[test]
    fn mistakes_fail_the_test() {
        let mistakes: [(fn(&mut TestMachine), &str); 6] = [
            (|machine| _ = machine.propose("break"), "a key is broken"),
            (|machine| _ = machine.propose("crash"), "signal 6"),
            (|machine| _ = machine.answer("mail", "a"), "no job waits"),
            (|machine| _ = call(machine, "Unknown", ""), "Unknown"),
            (|_| _ = TestMachine::open("missing.so"), "missing.so"),
            (
                |machine| {
                    machine.propose("@panic").unwrap();
                    machine.propose("chatter").unwrap(); // more ticks follow than a pipe holds
                    machine.advance(Duration::from_secs(1_500));
                },
                "alarm",
            ),
        ];

        for (mistake, expected) in mistakes {
            let panic = std::panic::catch_unwind(|| mistake(&mut TestMachine::start())).expect_err(expected);
            let text = panic.downcast_ref::<String>().unwrap();
            assert!(text.contains(expected), "{text}");
        }
    }
}
