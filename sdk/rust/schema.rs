// SPDX-License-Identifier: Apache-2.0
//! Declares the tables to the runtime, and serves its callbacks. No panic unwinds into C.
//!
//! The runtime passes a decoded row as a pointer to a `&dyn Any`. It finds tables by name, so the type is checked: two
//! constants with one name must not lead to reading a row as another type.

use crate::ffi::{self, lockstep_bytes, lockstep_table_spec};
use crate::table::IndexFunction;
use crate::{borrow, borrow_text, lend, panics, Index, Key, Message, Table};
use std::any::Any;
use std::mem::size_of;
use std::os::raw::c_void;
use std::ptr;

/// A [`Table`] with any type of rows.
pub trait AnyTable: sealed::Declare {}

impl<Row: Message> AnyTable for Table<Row> {}

mod sealed {
    pub trait Declare {
        /// The result is never freed.
        fn declare(&'static self) -> *const crate::ffi::lockstep_table_spec;
    }
}

impl<Row: Message> sealed::Declare for Table<Row> {
    fn declare(&'static self) -> *const lockstep_table_spec {
        let mut spec = lockstep_table_spec {
            decode: Some(decode::<Row>),
            release: Some(release),
            find_type: find_type::<Row> as *const c_void,
            context: (self as *const Self).cast(),
            emits_changes: self.emits_changes,
            ..self.name.table_spec()
        };

        for (slot, index) in spec.indexes.iter_mut().zip(self.indexes) {
            *slot = Box::into_raw(Box::new(ffi::lockstep_index_spec {
                keys: Some(keys::<Row>),
                is_unique: index.is_unique,
                context: (index as *const Index<Row>).cast(),
                ..index.name.index_spec()
            }));
        }
        Box::into_raw(Box::new(spec))
    }
}

/// The result is never freed. `Export::of` has checked the number of tables.
pub(crate) fn declare(tables: &[&'static dyn AnyTable], descriptors: &'static [u8]) -> &'static ffi::lockstep_schema {
    let mut schema = ffi::lockstep_schema {
        size: size_of::<ffi::lockstep_schema>() as u32,
        tables: [ptr::null(); ffi::LOCKSTEP_TABLES_MAX],
        descriptors: lend(descriptors),
        step_cost: 0,
        reserved: 0,
    };

    for (slot, table) in schema.tables.iter_mut().zip(tables) {
        *slot = table.declare();
    }
    Box::leak(Box::new(schema))
}

/// With `type` instead, the runtime would check the strings and the depth of each row again.
unsafe extern "C" fn find_type<Row: Message>(spec: *const lockstep_table_spec) -> lockstep_bytes {
    lend((*(*spec).context.cast::<Table<Row>>()).row_type.as_bytes())
}

unsafe extern "C" fn decode<Row: Message>(_: *const lockstep_table_spec, bytes: lockstep_bytes) -> *mut c_void {
    match panics::catch(None, || Row::from_bytes(borrow(bytes))) {
        Ok(Ok(row)) => Box::into_raw(Box::<*mut dyn Any>::new(Box::into_raw(Box::new(row)))).cast(),
        _ => ptr::null_mut(),
    }
}

unsafe extern "C" fn release(_: *const lockstep_table_spec, decoded: *mut c_void) {
    let row = Box::from_raw(*Box::from_raw(decoded.cast::<*mut dyn Any>()));
    let _ = panics::catch(None, || drop(row));
}

/// A row on which the function panics must remain deletable, so the runtime decides what a failure means.
unsafe extern "C" fn keys<Row: Message>(result: *mut ffi::lockstep_index_keys, decoded: *const c_void) -> bool {
    let index = &*(*(*result).index).context.cast::<Index<Row>>();
    let decoded = *decoded.cast::<&dyn Any>();
    let add = |key: Key| ((*result).add)(result, lend(key.as_ref()));

    let compute = || {
        let row = decoded.downcast_ref().expect("another table has this name");
        match index.function {
            IndexFunction::One(key) => add(key(row)),
            IndexFunction::Optional(key) => key(row).into_iter().for_each(add),
            IndexFunction::Repeated(keys) => keys(row).into_iter().for_each(add),
        }
    };

    let host = &*(*result).host;
    let outcome = panics::catch(Some(host), compute);
    if let Err(text) = &outcome {
        let report = format!("the index {} fails: {text}", borrow_text((*(*result).index).name));
        report.lines().for_each(|line| host.write_log(line));
    }
    outcome.is_ok()
}
