//! Lets a response close its connection while that waits for a slow client. The HTTP server does not
//! poll the response's body then.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::task::Context;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

type Due = RefCell<LocalBoxFuture<'static, ()>>;

/// Says when a response must no longer be sent. It has no effect once it is dropped.
pub(crate) struct Cutoff(Rc<Due>);

impl Cutoff {
    pub(crate) fn new(due: impl Future<Output = ()> + 'static) -> Self {
        Self(Rc::new(RefCell::new(due.fuse().boxed_local())))
    }
}

/// The cutoff of the response that a connection is sending, if that has one.
#[derive(Debug, Default)]
pub(super) struct CurrentCutoff(RefCell<Weak<Due>>);

impl CurrentCutoff {
    pub(super) fn set(&self, cutoff: &Cutoff) {
        self.0.replace(Rc::downgrade(&cutoff.0));
    }

    /// If it is not due yet, the task is woken when it is.
    pub(super) fn is_due(&self, cx: &mut Context<'_>) -> bool {
        let due = self.0.borrow().upgrade();
        due.is_some_and(|due| due.borrow_mut().poll_unpin(cx).is_ready())
    }
}
