//! Finds out whether a route depends on a message's headers and properties.

use std::cell::Cell;

use warren_metastore::projections::HeaderLookup;
use warren_proto::amqp091::{PropertiesRef, Property, ValueRef};

/// Notes whether routing asked for anything, present or not. If it did not, any other headers give the same route.
pub struct WatchedHeaders<'a> {
    properties: &'a PropertiesRef<'a>,
    were_read: Cell<bool>,
}

impl<'a> WatchedHeaders<'a> {
    pub fn new(properties: &'a PropertiesRef<'a>) -> Self {
        WatchedHeaders { properties, were_read: Cell::new(false) }
    }

    pub fn were_read(&self) -> bool {
        self.were_read.get()
    }

    fn read(&self) -> &dyn HeaderLookup {
        self.were_read.set(true);
        self.properties
    }
}

impl HeaderLookup for WatchedHeaders<'_> {
    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.read().header(name)
    }

    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        self.read().raw_header(name)
    }

    fn property(&self, property: Property) -> Option<ValueRef<'_>> {
        self.read().property(property)
    }
}
