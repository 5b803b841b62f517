//! Records the operations of clients. Each event advances its clock by one tick, so that real time has no
//! effect.

use crate::check::{Event, Outcome, Request};
use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

/// Records a history. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder(Rc<RefCell<Vec<Event>>>);

impl Recorder {
    pub(crate) fn invoke(&self, request: Request) -> u64 {
        let mut events = self.0.borrow_mut();
        let op = events.len() as u64;
        events.push(Event::Invoke { op, at_ns: op, request });
        op
    }

    pub(crate) fn complete(&self, op: u64, outcome: Outcome) {
        let mut events = self.0.borrow_mut();
        let at_ns = events.len() as u64;
        events.push(Event::Complete { op, at_ns, outcome });
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.0.borrow().clone()
    }

    /// A digest of all events in order. Equal runs have equal digests.
    pub(crate) fn digest(&self) -> u64 {
        // This hasher has fixed keys.
        let mut hasher = DefaultHasher::new();
        for event in self.0.borrow().iter() {
            format!("{event:?}").hash(&mut hasher);
        }
        hasher.finish()
    }
}
