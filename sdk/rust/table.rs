// SPDX-License-Identifier: Apache-2.0
//! Tables of messages, and their indexes: lockstep/table.h. The runtime maintains the indexes, so the stored data is the
//! same in every language.

use crate::ffi::{self, lockstep_index_spec, lockstep_table_spec};
use crate::{borrow, lend, status, unknown_fields, Key, Message, Refusal, Result, State, View, NO_BYTES};
use std::any::Any;
use std::iter;
use std::marker::PhantomData;
use std::ptr;

/// A function that computes the keys of a row. Its result must depend only on the row. Use a new name whenever the
/// function changes.
pub struct Index<Row> {
    pub(crate) name: Name,
    pub(crate) is_unique: bool,
    pub(crate) function: IndexFunction<Row>,
}

pub(crate) enum IndexFunction<Row> {
    One(fn(&Row) -> Key),
    Optional(fn(&Row) -> Option<Key>),
    Repeated(fn(&Row) -> Vec<Key>),
}

impl<Row> Index<Row> {
    /// An index with one key for each row. The name has 1 to 31 of `a-z A-Z 0-9 _ -`.
    pub const fn new(name: &str, key: fn(&Row) -> Key) -> Self {
        Self::of(name, IndexFunction::One(key))
    }

    /// An index that leaves some rows out.
    pub const fn optional(name: &str, key: fn(&Row) -> Option<Key>) -> Self {
        Self::of(name, IndexFunction::Optional(key))
    }

    /// An index of a repeated field. A scan finds a row once for each of its keys in the range.
    pub const fn repeated(name: &str, keys: fn(&Row) -> Vec<Key>) -> Self {
        Self::of(name, IndexFunction::Repeated(keys))
    }

    /// Reject a write with `ALREADY_EXISTS` if another row has the same key.
    pub const fn unique(mut self) -> Self {
        self.is_unique = true;
        self
    }

    const fn of(name: &str, function: IndexFunction<Row>) -> Self {
        Self {
            name: Name::new(name),
            is_unique: false,
            function,
        }
    }
}

/// A table of messages, which are stored under the keys `NAME/ID`. List it in [`Machine::schema`](crate::Machine).
///
/// ```text
/// const BY_TEAM: Index<User> = Index::new("team", |user| key!(user.team, user.age));
/// const USERS: Table<User> = Table::new("user", "users.v1.User").indexes(&[BY_TEAM]);
/// ```
///
/// If a write or a scan fails, lockstep rejects the call with its own status, whatever the call returns. An `Err` only lets
/// you return early. Reading a stored value that is not a valid `Row` panics.
pub struct Table<Row: 'static> {
    pub(crate) name: Name,
    pub(crate) row_type: &'static str,
    pub(crate) indexes: &'static [Index<Row>],
    pub(crate) emits_changes: bool,
}

impl<Row: Message> Table<Row> {
    /// The name has 1 to 31 of `a-z A-Z 0-9 _ -`. `row_type` is the full name of the protobuf message, with which the
    /// tools show the rows as JSON.
    pub const fn new(name: &str, row_type: &'static str) -> Self {
        Self {
            name: Name::new(name),
            row_type,
            indexes: &[],
            emits_changes: false,
        }
    }

    /// Declare up to 16 indexes. lockstep builds a new one in the background.
    pub const fn indexes(self, indexes: &'static [Index<Row>]) -> Self {
        assert!(
            indexes.len() <= ffi::LOCKSTEP_INDEXES_MAX,
            "a table may have at most 16 indexes"
        );
        Self { indexes, ..self }
    }

    /// Emit each put and deletion as the event `.row/NAME`, which only clients with the permission `tail` see.
    pub const fn emit_changes(mut self) -> Self {
        self.emits_changes = true;
        self
    }

    /// Look up a row.
    #[track_caller]
    pub fn get(&self, view: &View, id: impl AsRef<[u8]>) -> Option<Row> {
        let stored = self.stored(view, id.as_ref())?;
        Some(self.name.load(id.as_ref(), stored))
    }

    /// Look up a row, and fail with `NOT_FOUND` if it does not exist.
    #[track_caller]
    pub fn require(&self, view: &View, id: impl AsRef<[u8]>) -> Result<Row> {
        let why = || format!("the table {} has no row with this id", self.name.text());
        self.get(view, id).ok_or_else(|| Refusal::new(status::NOT_FOUND, why()))
    }

    fn stored<'call>(&self, view: &'call View, id: &[u8]) -> Option<&'call [u8]> {
        let mut row = NO_BYTES;
        unsafe { (view.table_calls().get)(view.raw, &self.name.table_spec(), lend(id), &mut row).then(|| borrow(row)) }
    }

    /// Whether a row exists.
    pub fn contains(&self, view: &View, id: impl AsRef<[u8]>) -> bool {
        unsafe { (view.table_calls().get)(view.raw, &self.name.table_spec(), lend(id.as_ref()), ptr::null_mut()) }
    }

    /// Store a row that you have read and changed, or a new one, and maintain its indexes.
    ///
    /// The stored fields that `Row` does not declare are kept at any depth, so a rollback does not erase what a newer
    /// version has stored. They stay with their nested message until you set it to `None`, and with their map entry or
    /// list element until you remove it.
    ///
    /// Fails like [`replace`](Self::replace). It also fails if a list has unknown fields, and the values do not show
    /// which elements they now belong to. Then change, remove and add elements in separate calls.
    #[track_caller]
    pub fn update(&self, state: &State, id: impl AsRef<[u8]>, row: &Row) -> Result {
        let id = id.as_ref();
        let bytes = state.encode_update(row, self.stored(state, id), || self.name.describe_row(id))?;
        self.write(state, id, row, &bytes)
    }

    /// [`require`](Self::require) a row, change it, [`update`](Self::update) it, and return the result.
    #[track_caller]
    pub fn modify(&self, state: &State, id: impl AsRef<[u8]>, change: impl FnOnce(&mut Row)) -> Result<Row> {
        let mut row = self.require(state, &id)?;
        change(&mut row);
        self.update(state, id, &row)?;
        Ok(row)
    }

    /// Store a row, keep nothing of the old one, and maintain the indexes. Use this for a row that you have built anew,
    /// for example to erase personal data.
    ///
    /// Fails for an empty id, for a row that could not be read again, and for a duplicate in a unique index. While a
    /// unique index is being built, a write that adds a key to it fails with the code 1019, and can be tried again. A
    /// timer or an answer waits for the index instead.
    #[track_caller]
    pub fn replace(&self, state: &State, id: impl AsRef<[u8]>, row: &Row) -> Result {
        let id = id.as_ref();
        self.write(state, id, row, &self.encode(state, id, row)?)
    }

    /// Insert or replace a row, and maintain its indexes. The stored fields that `Row` does not declare are kept, except
    /// within a nested message or a list that has changed.
    #[deprecated(
        note = "use `update()` to change a row and keep its unknown fields, or `replace()` to keep nothing of the old row"
    )]
    #[track_caller]
    pub fn put(&self, state: &State, id: impl AsRef<[u8]>, row: &Row) -> Result {
        let id = id.as_ref();
        let bytes = self.encode(state, id, row)?;
        self.write(
            state,
            id,
            row,
            &unknown_fields::keep_shallow::<Row>(self.stored(state, id), bytes),
        )
    }

    #[track_caller]
    fn encode(&self, state: &State, id: &[u8], row: &Row) -> Result<Vec<u8>> {
        state.encode(row, || self.name.describe_row(id))
    }

    /// The runtime trusts that `bytes` decode to `row`.
    fn write(&self, state: &State, id: &[u8], row: &Row, bytes: &[u8]) -> Result {
        let table = self.name.table_spec();
        let decoded: &dyn Any = row; // as in schema.rs
        let decoded = ptr::addr_of!(decoded).cast();

        require(unsafe { (state.table_calls().put)(state.raw, &table, lend(id), lend(bytes), decoded) })
    }

    /// Delete a row, and return whether it existed.
    pub fn delete(&self, state: &State, id: impl AsRef<[u8]>) -> bool {
        unsafe { (state.table_calls().remove)(state.raw, &self.name.table_spec(), lend(id.as_ref())) }
    }

    /// Whether an index is built. Until then, reading it rejects a query with `FAILED_PRECONDITION`, and a command
    /// with the code 1019. A timer or an answer waits.
    pub fn is_ready(&self, view: &View, index: &Index<Row>) -> bool {
        unsafe { (view.table_calls().is_ready)(view.raw, &self.name.table_spec(), &index.name.index_spec()) }
    }

    /// The first row whose key begins with these parts, such as the only one in a unique index. A key without parts
    /// matches only a row whose key has none either.
    #[track_caller]
    pub fn find(&self, view: &View, index: &Index<Row>, key: Key) -> Result<Option<Row>> {
        // As a prefix, the empty key would match every row. The lowest key with a part comes directly after it.
        let all = self.scan_index(view, index);
        let scan = if key.0.is_empty() {
            all.before(crate::key!(i64::MIN))
        } else {
            all.prefix(key)
        };

        Ok(scan.first()?.map(|(_, row)| row))
    }

    /// All rows, in the order of their ids.
    pub fn scan<'call>(&self, view: &'call View) -> Scan<'call, Row, ById> {
        Scan::new(view, self.name, None)
    }

    /// All rows of an index, in the order of their keys, and then of their ids.
    pub fn scan_index<'call>(&self, view: &'call View, index: &Index<Row>) -> Scan<'call, Row, ByKey> {
        Scan::new(view, self.name, Some(index.name))
    }
}

/// An iterator over ids with their rows, such as `USERS.scan_index(view, &BY_TEAM).prefix(key!("db")).rev()`.
///
/// Like [`Pairs`](crate::Pairs), it lets the loop write, counts in logarithmic time, and ends early if the call has
/// failed or is interrupted. Setting a bound or the direction starts it again. An empty bound sets no limit.
///
/// Unlike `Pairs`, a scan finds no row that its call has created since the scan began, and no row again because the
/// call has moved it. To work through rows that the loop itself adds, start a new scan for each.
#[must_use = "an iterator does nothing unless it is consumed"]
pub struct Scan<'call, Row, Order> {
    view: &'call View,
    table: Name,
    index: Option<Name>,
    prefix: Vec<u8>,
    from: Vec<u8>,
    to: Vec<u8>,
    is_reverse: bool,
    position: ffi::lockstep_range, // belongs to the runtime, and points into memory of the call
    types: PhantomData<(Row, Order)>,
}

/// The order of [`Table::scan`], whose bounds are ids.
pub enum ById {}

/// The order of [`Table::scan_index`], whose bounds are [`Key`]s.
pub enum ByKey {}

/// A bound of a [`Scan`] in this order.
pub trait Bound<Order>: AsRef<[u8]> {}

impl<Id: AsRef<[u8]>> Bound<ById> for Id {}
impl Bound<ByKey> for Key {}
impl Bound<ByKey> for &Key {}

/// The result of [`Scan::page`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPage<Row> {
    /// The rows, in the order of the scan.
    pub rows: Vec<Row>,
    /// Empty on the last page. The token is encrypted, so it shows neither a row's id nor its index key.
    pub next_page_token: String,
}

impl<'call, Row: Message, Order> Scan<'call, Row, Order> {
    /// Only the ids that begin with these bytes, or the keys that begin with these parts.
    pub fn prefix(mut self, prefix: impl Bound<Order>) -> Self {
        self.prefix = prefix.as_ref().to_vec();
        self.restart()
    }

    /// Only `bound` and what comes after it.
    pub fn from(mut self, bound: impl Bound<Order>) -> Self {
        self.from = bound.as_ref().to_vec();
        self.restart()
    }

    /// Only what comes before `bound`.
    pub fn before(mut self, bound: impl Bound<Order>) -> Self {
        self.to = bound.as_ref().to_vec();
        self.restart()
    }

    /// Reverse the direction.
    pub fn rev(mut self) -> Self {
        self.is_reverse = !self.is_reverse;
        self.restart()
    }

    /// The first id and row of the range, or after [`rev`](Self::rev) the last. Unlike `next()`, this fails while the
    /// index is being built.
    #[track_caller]
    pub fn first(self) -> Result<Option<(&'call [u8], Row)>> {
        let mut scan = self.restart();
        scan.open(&[])?;
        Ok(scan.next())
    }

    /// Up to `size` rows. The token is empty, or comes from the previous page with the same index, prefix and
    /// direction. Any other token, or a size of 0, is rejected with `INVALID_ARGUMENT`.
    ///
    /// In a query, a page ends early if it would be too large for a reply, so only an empty token marks the end.
    pub fn page(self, token: &str, size: usize) -> Result<RowPage<Row>> {
        let RowPage { rows, next_page_token } = self.page_with_ids(token, size)?;
        let rows = rows.into_iter().map(|(_, row)| row).collect();
        Ok(RowPage { rows, next_page_token })
    }

    /// Like [`page`](Self::page), with the id before each row.
    pub fn page_with_ids(self, token: &str, size: usize) -> Result<RowPage<(&'call [u8], Row)>> {
        let mut scan = self.restart();
        scan.open(token.as_bytes())?;
        if size == 0 {
            return Err(Refusal::new(
                status::INVALID_ARGUMENT,
                "the page size must be at least 1",
            ));
        }

        let mut page_bytes = 0;
        let rows = iter::from_fn(|| scan.next_in_page(&mut page_bytes))
            .take(size)
            .collect();
        let token = scan.run(|calls, state, scan| unsafe { borrow((calls.token)(state, scan)) });
        let next_page_token = String::from_utf8_lossy(token).into_owned();
        Ok(RowPage { rows, next_page_token })
    }

    fn new(view: &'call View, table: Name, index: Option<Name>) -> Self {
        Self {
            view,
            table,
            index,
            prefix: Vec::new(),
            from: Vec::new(),
            to: Vec::new(),
            is_reverse: false,
            position: crate::NO_RANGE,
            types: PhantomData,
        }
    }

    fn restart(mut self) -> Self {
        self.position = crate::NO_RANGE;
        self
    }

    fn open(&mut self, token: &[u8]) -> Result {
        require(self.run(|calls, state, scan| {
            scan.page_token = lend(token);
            unsafe { (calls.open)(state, scan) }
        }))
    }

    /// With 0 bytes so far, any row fits.
    #[track_caller]
    fn next_in_page(&mut self, page_bytes: &mut usize) -> Option<(&'call [u8], Row)> {
        let (id, row) = self.run(|calls, state, scan| unsafe {
            (calls.next_in_page)(state, scan, page_bytes).then(|| (borrow(scan.id), borrow(scan.row)))
        })?;
        Some((id, self.table.load(id, row)))
    }

    /// Call the runtime. The C struct points into `self`, which may move, so only its position is kept.
    fn run<T>(
        &mut self,
        function: impl FnOnce(&ffi::lockstep_table_calls, *mut ffi::lockstep_state, &mut ffi::lockstep_scan) -> T,
    ) -> T {
        let table = self.table.table_spec();
        let index = self.index.as_ref().map(Name::index_spec);
        let mut scan = ffi::lockstep_scan {
            table: &table,
            index: index.as_ref().map_or(ptr::null(), |index| index),
            prefix: lend(&self.prefix),
            from: lend(&self.from),
            to: lend(&self.to),
            page_token: NO_BYTES,
            reverse: self.is_reverse,
            id: NO_BYTES,
            row: NO_BYTES,
            position: self.position,
        };

        let result = function(self.view.table_calls(), self.view.raw, &mut scan);
        self.position = scan.position;
        result
    }
}

impl<'call, Row: Message, Order> Iterator for Scan<'call, Row, Order> {
    type Item = (&'call [u8], Row);

    #[track_caller]
    fn next(&mut self) -> Option<Self::Item> {
        self.next_in_page(&mut 0)
    }

    fn count(mut self) -> usize {
        self.run(|calls, state, scan| unsafe { (calls.count)(state, scan) }) as usize
    }
}

/// The runtime has already recorded why the call fails, which overrides this rejection.
fn require(has_succeeded: bool) -> Result {
    has_succeeded
        .then_some(())
        .ok_or_else(|| Refusal::new(status::ABORTED, "a table operation has failed"))
}

/// The name of a table or an index, as a C string. A constant has no fixed address, so an operation passes a temporary
/// spec with only the name, by which the runtime finds the spec of the schema.
#[derive(Clone, Copy)]
pub(crate) struct Name([u8; 32]);

impl Name {
    /// The runtime checks the characters when it loads the plugin.
    const fn new(name: &str) -> Self {
        let mut bytes = [0; 32];
        assert!(name.len() < bytes.len(), "the name may have at most 31 characters");

        let mut at = 0;
        while at < name.len() {
            bytes[at] = name.as_bytes()[at];
            at += 1;
        }
        Self(bytes)
    }

    pub(crate) fn table_spec(&self) -> lockstep_table_spec {
        lockstep_table_spec {
            name: self.0.as_ptr().cast(),
            r#type: ptr::null(),
            decode: None,
            release: None,
            indexes: [ptr::null(); ffi::LOCKSTEP_INDEXES_MAX],
            find_type: ptr::null(),
            context: ptr::null(),
            emits_changes: false,
        }
    }

    pub(crate) fn index_spec(&self) -> lockstep_index_spec {
        lockstep_index_spec {
            name: self.0.as_ptr().cast(),
            keys: None,
            is_unique: false,
            context: ptr::null(),
        }
    }

    /// Decode a row of the table with this name.
    #[track_caller]
    fn load<Row: Message>(&self, id: &[u8], bytes: &[u8]) -> Row {
        match Row::from_bytes(bytes) {
            Ok(row) => row,
            Err(_) => panic!(
                "{} is not a valid {}",
                self.describe_row(id),
                std::any::type_name::<Row>()
            ),
        }
    }

    fn describe_row(&self, id: &[u8]) -> String {
        format!("the row {}/{}", self.text(), id.escape_ascii())
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }
}
