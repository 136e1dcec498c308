// SPDX-License-Identifier: Apache-2.0
//! lockstep.rs - entity.h for Rust. `lockstep machine build FILE.rs` offers this file as the crate `lockstep`.
//!
//! entity.h has the contracts, and examples/languages/seat.rs shows the use. The author's crate is `#![no_std]` and
//! needs no `unsafe`. A panic is a fault. Items with `#[doc(hidden)]` are only for the macros.
#![no_std]

use core::fmt::{self, Display, Write};
use core::marker::PhantomData;
use core::mem::{align_of, size_of};
use core::ops::{Deref, DerefMut};
use core::ptr::null;
use core::time::Duration;

// --- records ---

/// A text of up to N - 1 bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct Text<const N: usize>([u8; N]);

impl<const N: usize> Text<N> {
    /// The text is truncated if it does not fit.
    pub fn new(value: impl Display) -> Self {
        let mut text = Self([0; N]);
        let _ = write!(text, "{value}");
        text
    }

    pub fn as_str(&self) -> &str {
        unsafe { text_at(self.0.as_ptr()) }
    }
}

impl<const N: usize> Write for Text<N> {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let used = self.as_str().len();

        // Truncate at a character boundary, and leave space for the terminating zero.
        let count = (0..=more.len().min(N - 1 - used))
            .rfind(|&at| more.is_char_boundary(at))
            .unwrap_or(0);
        self.0[used..used + count].copy_from_slice(&more.as_bytes()[..count]);

        if count == more.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

impl<const N: usize> Display for Text<N> {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        to.write_str(self.as_str())
    }
}

unsafe fn text_at<'a>(at: *const u8) -> &'a str {
    let bytes = if at.is_null() {
        &[]
    } else {
        core::slice::from_raw_parts(at, strlen(at))
    };
    core::str::from_utf8(bytes).unwrap_or("")
}

/// A list of up to N items. It is used like a slice.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct List<T, const N: usize> {
    count: usize,
    items: [T; N],
}

impl<T: Item, const N: usize> List<T, N> {
    /// Panics if there are more than N items.
    pub fn new(items: &[T]) -> Self {
        let mut list = Self::ZERO;
        items.iter().for_each(|&item| list.push(item));
        list
    }

    pub fn is_full(&self) -> bool {
        self.count == N
    }

    pub fn truncate(&mut self, count: usize) {
        self.count = self.count.min(count)
    }

    /// Panics if the list is full.
    pub fn push(&mut self, item: T) {
        assert!(!self.is_full(), "the list is full");
        self.items[self.count] = item;
        self.count += 1;
    }

    /// Remove and return an item. The later items keep their order.
    pub fn remove(&mut self, index: usize) -> T {
        let item = self[index];
        self.copy_within(index + 1.., index);
        self.count -= 1;
        item
    }
}

impl<T, const N: usize> Deref for List<T, N> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.items[..self.count]
    }
}

impl<T, const N: usize> DerefMut for List<T, N> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items[..self.count]
    }
}

/// The types of fields: integers, `bool`, `f64`, `Text`, the structs of `records!`, and a `List` of any of these.
pub trait Value: Copy {
    /// The value of a field that nobody has set: `Order { cents: 5, ..Order::ZERO }`.
    const ZERO: Self;
    #[doc(hidden)]
    const KIND: u32; // enum lockstep_field_kind
    #[doc(hidden)]
    const ITEMS: (usize, usize) = (size_of::<Self>(), 0); // item_bytes and items_max
    #[doc(hidden)]
    const NESTED: Option<&'static Layout> = None;
}

/// A value that is not a list.
pub trait Item: Value {}

macro_rules! values {
    ($kind:literal, $zero:literal: $($value:ty),*) => {$(
        impl Item for $value {}
        impl Value for $value { const ZERO: Self = $zero; const KIND: u32 = $kind; }
    )*};
}

// The first argument is a value of enum lockstep_field_kind.
values!(1, 0: u8, u16, u32, u64);
values!(2, 0: i8, i16, i32, i64);
values!(4, false: bool);
values!(5, 0.0: f64);

impl<const N: usize> Item for Text<N> {}
impl<const N: usize> Value for Text<N> {
    const ZERO: Self = Self([0; N]);
    const KIND: u32 = 3;
}

impl<T: Item, const N: usize> Value for List<T, N> {
    const ZERO: Self = Self {
        count: 0,
        items: [T::ZERO; N],
    };
    const KIND: u32 = T::KIND;
    const ITEMS: (usize, usize) = (size_of::<T>(), N);
    const NESTED: Option<&'static Layout> = T::NESTED;
}

#[derive(Clone, Copy)]
#[repr(C)]
struct Field {
    name: [u8; 32],
    kind: u32,
    offset: usize,
    bytes: usize,
    item_bytes: usize,
    items_max: usize,
    is_required: u32,
    layout: Option<&'static Layout>,
}

#[doc(hidden)]
#[repr(C)]
pub struct Layout {
    name: [u8; 32],
    bytes: usize,
    field_count: usize,
    fields: [Field; 24],
}

const fn word(text: &str) -> [u8; 32] {
    assert!(text.len() < 32, "a name has at most 31 characters");
    let mut bytes = [0; 32];
    let mut i = 0;
    while i < text.len() {
        bytes[i] = text.as_bytes()[i];
        i += 1;
    }
    bytes
}

impl Field {
    const fn of<V: Value>(name: &str, offset: usize) -> Self {
        let bytes = size_of::<V>();
        let (item_bytes, items_max) = V::ITEMS;
        Self {
            name: word(name),
            kind: V::KIND,
            offset,
            bytes,
            item_bytes,
            items_max,
            is_required: 0,
            layout: V::NESTED,
        }
    }
}

impl Layout {
    pub const fn of<R>(name: &str) -> Self {
        Self {
            name: word(name),
            bytes: size_of::<R>(),
            field_count: 0,
            fields: [Field::of::<Text<0>>("", 0); 24],
        }
    }

    /// Add a field after the last field, where `#[repr(C)]` puts it.
    pub const fn with<V: Value>(mut self, name: &str) -> Self {
        assert!(
            self.field_count < 24,
            "a struct has at most 24 fields; move some into a nested struct"
        );

        // Before the first field, this reads the placeholder from of(), which has offset 0 and size 0.
        let last = self.fields[self.field_count.saturating_sub(1)];
        let align = align_of::<V>();
        let offset = (last.offset + last.bytes + align - 1) / align * align;

        self.fields[self.field_count] = Field::of::<V>(name, offset);
        self.field_count += 1;
        self
    }

    pub const fn required(mut self) -> Self {
        self.fields[self.field_count - 1].is_required = 1;
        self
    }
}

/// A struct that `records!` has defined.
pub trait Record {
    const LAYOUT: &'static Layout;
}

/// Define records and messages with their names:
/// `records! { Place = "place" { #[required] cents: u64, tags: List<Text<24>, 5> } Ship = "ship" {} }`
#[macro_export]
macro_rules! records {
    ($($record:ident = $name:literal { $($(#[$marker:ident])? $field:ident: $value:ty),* $(,)? })*) => {$(
        #[derive(Clone, Copy)]
        #[repr(C)]
        pub struct $record { $(pub $field: $value),* }
        impl $crate::Record for $record {
            const LAYOUT: &'static $crate::Layout =
                &$crate::Layout::of::<$record>($name)$(.with::<$value>(stringify!($field))$(.$marker())?)*;
        }
        impl $crate::Item for $record {}
        impl $crate::Value for $record {
            const ZERO: Self = unsafe { core::mem::transmute([0u8; core::mem::size_of::<$record>()]) };
            const KIND: u32 = 6;
            const NESTED: Option<&'static $crate::Layout> = Some(<Self as $crate::Record>::LAYOUT);
        }
    )*};
}

records! { Fault = "fault" { message: Text<32>, why: Text<256> } }

// --- turns ---

#[repr(C)]
pub struct Address {
    type_name: *const u8,
    key: *const u8,
    pub number: u64,
}

impl Address {
    pub fn type_name(&self) -> &str {
        unsafe { text_at(self.type_name) }
    }

    pub fn key(&self) -> &str {
        unsafe { text_at(self.key) }
    }
}

#[repr(C)]
pub struct Turn {
    size: usize,
    pub phase: u32,
    calls: *const u8,
    rule: *const u8,
    pub this: Address,
    pub sender: Address,
    pub time_ns: u64,
    pub position: u64,
    pub code: i32,
    steps: u32,
    client: *const u8,
    pub resumed_ns: u64,
}

#[repr(u32)]
pub enum Strategy {
    Resume,
    Restart,
    Stop,
    Escalate,
}

/// A handler's result. `Turn::refuse` makes the error.
pub type Outcome = Result<(), i32>;

// The functions of bridge.c. They never read the member of a Behaviour that only Rust knows.
#[allow(improper_ctypes)]
#[link(wasm_import_module = "lockstep")]
extern "C" {
    fn tell(turn: &Turn, to: &Address, layout: &Layout, message: *const u8);
    fn job(turn: &Turn, queue: &Name, layout: &Layout, message: *const u8);
    fn answer(turn: &Turn, layout: &Layout, message: *const u8);
    fn explain(turn: &Turn, why: &Text<256>);
    fn r#become(turn: &Turn, phase: u32);
    fn timer_at(turn: &Turn, time_ns: u64);
    fn end(turn: &Turn);
    fn decide(turn: &Turn, type_name: &Name, strategy: Strategy);
    fn defer(turn: &Turn, timeout_ns: u64) -> u64;
    fn answer_deferred(turn: &Turn, number: u64, layout: &Layout, message: *const u8);
    fn refuse_deferred(turn: &Turn, number: u64, code: i32, why: &Text<256>);
    fn find(view: &View, address: &Address, entity: &mut Head, record: *mut u8, bytes: usize) -> bool;
    fn next(view: &View, type_name: *const u8, entity: &mut Head, record: *mut u8, bytes: usize) -> bool;
    fn log_line(turn: &Turn, line: &Text<256>);
    fn fault(why: &Text<256>) -> !;
}

extern "C" {
    fn strlen(text: *const u8) -> usize;
}

/// These are longer than any valid name or key, so that truncation never makes a wrong one valid.
type Name = Text<40>;
struct Key {
    text: Text<208>,
    has_zero: bool,
}

impl Key {
    const EMPTY: Self = Self {
        text: Text::ZERO,
        has_zero: false,
    };
}

impl Write for Key {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        self.has_zero |= more.as_bytes().contains(&0);
        self.text.write_str(more)
    }
}

impl Turn {
    /// The name in the certificate of the client whose command caused the turn; "" if there is none.
    pub fn client(&self) -> &str {
        unsafe { text_at(self.client) }
    }

    /// Send a message to an entity.
    #[track_caller]
    pub fn tell<M: Record>(&self, type_name: &str, key: impl Display, message: M) {
        let type_name = Name::new(type_name);
        let mut written = Key::EMPTY;
        let _ = write!(written, "{key}");
        assert!(!written.has_zero, "the key has the character U+0000"); // C would end the key there

        let to = Address {
            type_name: type_name.0.as_ptr(),
            key: written.text.0.as_ptr(),
            number: 0,
        };
        unsafe { tell(self, &to, M::LAYOUT, &message as *const M as _) }
    }

    /// Queue a job for a worker outside the cluster.
    pub fn job<M: Record>(&self, queue: &str, message: M) {
        unsafe { job(self, &Name::new(queue), M::LAYOUT, &message as *const M as _) }
    }

    /// Add a record to the client's reply.
    pub fn answer<M: Record>(&self, message: M) {
        unsafe { answer(self, M::LAYOUT, &message as *const M as _) }
    }

    /// Reject the message with a code of 1 to 999. Return the result from the handler.
    pub fn refuse(&self, code: i32, why: impl Display) -> Outcome {
        unsafe { explain(self, &Text::new(why)) }
        Err(code)
    }

    /// Defer the client's reply, and return the number with which to send it later.
    pub fn defer(&self, timeout: Duration) -> u64 {
        unsafe { defer(self, u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX)) }
    }

    /// Send a deferred reply.
    pub fn answer_deferred<M: Record>(&self, number: u64, message: M) {
        unsafe { answer_deferred(self, number, M::LAYOUT, &message as *const M as _) }
    }

    /// Send a deferred rejection. Nothing is rolled back.
    pub fn refuse_deferred(&self, number: u64, code: i32, why: impl Display) {
        unsafe { refuse_deferred(self, number, code, &Text::new(why)) }
    }

    /// Enter this phase instead of the rule's next phase.
    pub fn become_phase(&self, phase: u32) {
        unsafe { r#become(self, phase) }
    }

    /// Set the next phase's timer to this log time; 0 = never.
    pub fn timer_at(&self, time_ns: u64) {
        unsafe { timer_at(self, time_ns) }
    }

    /// Write a line to the node's log.
    pub fn log(&self, line: impl Display) {
        unsafe { log_line(self, &Text::new(line)) }
    }

    /// Remove this entity after the turn.
    pub fn end(&self) {
        unsafe { end(self) }
    }

    /// As a supervisor, decide how the stopped entity of this type continues.
    pub fn decide(&self, type_name: &str, next: Strategy) {
        unsafe { decide(self, &Name::new(type_name), next) }
    }
}

#[panic_handler]
fn panic(info: &core::panic::PanicInfo) -> ! {
    // Newer compilers put the place first, in a line of its own. A fault has a single line, the same with every
    // compiler.
    let text = Text::<512>::new(info);
    let two_lines = text
        .as_str()
        .strip_prefix("panicked at ")
        .filter(|rest| !rest.starts_with('\''));
    let why = match two_lines.and_then(|rest| rest.split_once('\n')) {
        Some((place, message)) => Text::new(format_args!("panicked at '{message}', {}", place.trim_end_matches(':'))),
        None => Text::new(text),
    };
    unsafe { fault(&why) }
}

// --- invariants ---

#[repr(C)]
pub struct View {
    size: usize,
    pub is_quiet: bool,
    pub is_partial: bool,
    calls: *const u8,
    behaviour: &'static Behaviour,
    reason: *mut Text<200>,
    pub time_ns: u64,
}

/// A struct lockstep_entity.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Head {
    cursor: u64,
    pub number: u64,
    pub phase: u32,
    pub is_stopped: bool,
    pub key: Text<201>,
}

const NO_HEAD: Head = Head {
    cursor: 0,
    number: 0,
    phase: 0,
    is_stopped: false,
    key: Text::ZERO,
};

/// The record names the type: `view.find::<Order>(42)`, and `for (head, order) in view.all::<Order>()`.
impl View {
    pub fn find<R: Record + Value>(&self, key: impl Display) -> Option<(Head, R)> {
        let mut head = NO_HEAD;
        let mut record = R::ZERO;
        let mut written = Key::EMPTY;
        let _ = write!(written, "{key}");

        let address = Address {
            type_name: R::LAYOUT.name.as_ptr(),
            key: written.text.0.as_ptr(),
            number: 0,
        };
        let exists =
            !written.has_zero && unsafe { find(self, &address, &mut head, &mut record as *mut R as _, size_of::<R>()) };
        exists.then_some((head, record))
    }

    pub fn all<R: Record + Value>(&self) -> impl Iterator<Item = (Head, R)> + '_ {
        let mut head = NO_HEAD;
        core::iter::from_fn(move || {
            let mut record = R::ZERO;
            let exists = unsafe {
                next(
                    self,
                    R::LAYOUT.name.as_ptr(),
                    &mut head,
                    &mut record as *mut R as _,
                    size_of::<R>(),
                )
            };
            exists.then_some((head, record))
        })
    }

    pub fn broken(&self, why: impl Display) -> Outcome {
        unsafe { *self.reason = Text::new(why) }
        Err(1)
    }
}

extern "C" fn invariant_adapter(view: &View) -> i32 {
    view.behaviour.invariant.map_or(false, |check| check(view).is_err()) as i32
}

// --- behaviours ---

pub const ANY: u32 = 0xfffe;
pub const SAME: u32 = 0xffff;

// enum lockstep_rule_kind
const RULE_MESSAGE: u32 = 1;
const RULE_TIMER: u32 = 2;
const RULE_RETURN: u32 = 3;
const RULE_FAULT: u32 = 4;
const RULE_QUERY: u32 = 5;

// enum lockstep_access
const ACCESS_WORKERS: u32 = 1;
const ACCESS_ENTITIES_ONLY: u32 = 2;

/// A function for the record R and the message M.
pub trait Handler<R, M>: Fn(&Turn, &mut R, &M) -> Outcome {}
impl<R, M, F: Fn(&Turn, &mut R, &M) -> Outcome> Handler<R, M> for F {}

/// A struct lockstep_rule for entities with the record R. The author's handler lies in the padding of that struct.
#[repr(C)]
pub struct Rule<R> {
    kind: u32,
    phase: u32,
    next: u32,
    message: *const Layout,
    adapter: *const (),
    handler: *const (),
    after_ns: u64,
    answer: *const Layout,
    access: u32,
    record: PhantomData<R>,
}

unsafe extern "C" fn adapter<R, M, H: Handler<R, M>>(turn: &Turn, record: *mut R, message: Option<&M>) -> i32 {
    let handler = &*(*turn.rule.cast::<Rule<R>>()).handler.cast::<H>();
    // Only a message without fields is missing, and such a message needs no memory.
    let message = message.unwrap_or_else(|| core::ptr::NonNull::dangling().as_ref());

    match handler(turn, &mut *record, message) {
        Ok(()) => 0,
        Err(0) => -1, // 0 would mean success, so report a fault
        Err(code) => code,
    }
}

impl<R> Rule<R> {
    #[doc(hidden)]
    pub const END: Self = Self::new(0, 0, null(), &nothing::<R, ()>, 0);

    const fn new<M, H: Handler<R, M>>(kind: u32, phase: u32, message: *const Layout, handler: &H, next: u32) -> Self {
        let adapter = adapter::<R, M, H> as *const ();
        let handler = handler as *const H as *const ();
        Self {
            kind,
            phase,
            next,
            message,
            adapter,
            handler,
            after_ns: 0,
            answer: null(),
            access: 0,
            record: PhantomData,
        }
    }

    /// As LOCKSTEP_ON_REQUEST: `on(NEW, &place, PLACED).answers::<Receipt>()`
    pub const fn answers<A: Record>(self) -> Self {
        Self {
            answer: A::LAYOUT,
            ..self
        }
    }

    /// As LOCKSTEP_ON_INTERNAL.
    pub const fn internal(self) -> Self {
        Self {
            access: ACCESS_ENTITIES_ONLY,
            ..self
        }
    }

    /// As LOCKSTEP_ON_WORKER.
    pub const fn from_worker(self) -> Self {
        Self {
            access: ACCESS_WORKERS,
            ..self
        }
    }
}

/// The handler of a rule that only changes the phase: `on(PAID, &nothing::<_, Ship>, SHIPPED)`
pub fn nothing<R, M>(_: &Turn, _: &mut R, _: &M) -> Outcome {
    Ok(())
}

/// As LOCKSTEP_ON. The handler's type selects the message.
pub const fn on<R, M: Record>(phase: u32, handler: &'static impl Handler<R, M>, next: u32) -> Rule<R> {
    Rule::new(RULE_MESSAGE, phase, M::LAYOUT, handler, next)
}

/// As LOCKSTEP_AFTER.
pub const fn after<R>(duration: Duration, phase: u32, handler: &'static impl Handler<R, ()>, next: u32) -> Rule<R> {
    Rule {
        after_ns: duration.as_nanos() as u64,
        ..Rule::new(RULE_TIMER, phase, null(), handler, next)
    }
}

/// As LOCKSTEP_ON_RETURN.
pub const fn on_return<R, M: Record>(phase: u32, handler: &'static impl Handler<R, M>, next: u32) -> Rule<R> {
    Rule::new(RULE_RETURN, phase, M::LAYOUT, handler, next)
}

/// As LOCKSTEP_ON_FAULT.
pub const fn on_fault<R>(phase: u32, handler: &'static impl Handler<R, Fault>, next: u32) -> Rule<R> {
    Rule::new(RULE_FAULT, phase, null(), handler, next)
}

/// The rule needs an answer: `on_query(ANY, &total).answers::<Total>()`
pub const fn on_query<R, M: Record>(phase: u32, handler: &'static impl Handler<R, M>) -> Rule<R> {
    Rule::new(RULE_QUERY, phase, M::LAYOUT, handler, SAME)
}

/// A type of entities, made by `behaviour!`.
#[repr(C)]
pub struct Behaviour {
    size: usize,
    type_name: *const u8,
    record: &'static Layout,
    phases: *const *const u8,
    rules: *const (),
    on_fault: Strategy,
    supervisor: *const u8,
    count_max: u64,
    renamed: *const u8,
    dropped: *const u8,
    indexes: *const u8,
    adapter: Option<extern "C" fn(&View) -> i32>,
    invariant: Option<fn(&View) -> Outcome>, // after the end of the C struct
}

impl Behaviour {
    #[doc(hidden)]
    pub const fn new<R: Record>(phases: &'static [*const u8], rules: &'static [Rule<R>]) -> Self {
        Self {
            size: size_of::<Self>(),
            type_name: R::LAYOUT.name.as_ptr(),
            record: R::LAYOUT,
            phases: phases.as_ptr(),
            rules: rules.as_ptr().cast(),
            on_fault: Strategy::Resume,
            supervisor: null(),
            count_max: 0,
            renamed: null(),
            dropped: null(),
            indexes: null(),
            adapter: None,
            invariant: None,
        }
    }

    pub const fn on_fault(self, on_fault: Strategy) -> Self {
        Self { on_fault, ..self }
    }

    pub const fn count_max(self, count_max: u64) -> Self {
        Self { count_max, ..self }
    }

    /// For upgrades, as in entity.h: `.renamed("fine->fee\0").dropped("note\0")`.
    pub const fn renamed(self, list: &'static str) -> Self {
        Self {
            renamed: Self::c_list(list),
            ..self
        }
    }

    pub const fn dropped(self, list: &'static str) -> Self {
        Self {
            dropped: Self::c_list(list),
            ..self
        }
    }

    pub const fn indexes(self, list: &'static str) -> Self {
        Self {
            indexes: Self::c_list(list),
            ..self
        }
    }

    pub const fn invariant(self, check: fn(&View) -> Outcome) -> Self {
        Self {
            adapter: Some(invariant_adapter),
            invariant: Some(check),
            ..self
        }
    }

    const fn c_list(list: &'static str) -> *const u8 {
        assert!(matches!(list.as_bytes(), [.., 0]), "end the list with \\0");
        list.as_ptr()
    }

    pub const fn supervisor<R: Record>(self) -> Self {
        Self {
            on_fault: Strategy::Escalate,
            supervisor: R::LAYOUT.name.as_ptr(),
            ..self
        }
    }
}

/// `behaviour!(Order, ["new", "placed"], [on(NEW, &place, PLACED)])`. The type has the name of its record.
#[macro_export]
macro_rules! behaviour {
    ($record:ty, [$($phase:literal),* $(,)?], [$($rule:expr),* $(,)?]) => {{
        const PHASES: &[*const u8] = &[$(concat!($phase, "\0").as_ptr(),)* core::ptr::null()];
        const RULES: &[$crate::Rule<$record>] = &[$($rule,)* $crate::Rule::END];
        $crate::Behaviour::new(PHASES, RULES)
    }};
}

#[doc(hidden)]
#[repr(C)]
pub struct Entities {
    size: usize,
    name: *const u8,
    version: *const u8,
    all: *const Option<&'static Behaviour>,
}

unsafe impl Sync for Entities {}

impl Entities {
    pub const fn new(name: &'static str, version: &'static str, all: &'static [Option<&'static Behaviour>]) -> Self {
        Self {
            size: size_of::<Self>(),
            name: name.as_ptr(),
            version: version.as_ptr(),
            all: all.as_ptr(),
        }
    }
}

/// Export the behaviours: `entities!("shop", "1", ORDER, CUSTOMER);`
#[macro_export]
macro_rules! entities {
    ($name:literal, $version:literal, $($behaviour:expr),*) => {
        #[no_mangle]
        pub static lockstep_entities: $crate::Entities =
            $crate::Entities::new(concat!($name, "\0"), concat!($version, "\0"), &[$(Some(&$behaviour),)* None]);
    };
}
