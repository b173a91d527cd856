//! Runs the threads that serve the calls of other nodes, except for those of Raft.

use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{io, thread};

use futures::future::BoxFuture;
use sluice_http::peer_port::{PeerConnection, PeerService};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

/// The worker threads of the internal port. They end when this is dropped.
pub(super) struct PeerWorkers {
    threads: Vec<mpsc::Sender<Assignment>>,
    assigned: AtomicUsize,
}

/// A connection on its way to a worker thread.
struct Assignment {
    connection: PeerConnection,
    stopping: BoxFuture<'static, ()>,
    /// Each thread drops its end of this channel when it is done with the connection.
    open: oneshot::Sender<()>,
}

impl PeerWorkers {
    /// Starts the threads. Each calls `new_service` once.
    pub(super) fn start(
        count: usize,
        new_service: &(impl Fn() -> Rc<PeerService> + Clone + Send + 'static),
    ) -> io::Result<Self> {
        let threads = (0..count).map(|_| start_thread(new_service.clone()));
        Ok(Self {
            threads: threads.collect::<io::Result<_>>()?,
            assigned: AtomicUsize::new(0),
        })
    }

    /// Has the next thread [serve](PeerConnection::serve) a connection, and waits until that has ended.
    /// Dropping the future closes the connection.
    pub(super) async fn serve(&self, connection: PeerConnection, stopping: BoxFuture<'static, ()>) {
        let index = self.assigned.fetch_add(1, Ordering::Relaxed) % self.threads.len();
        let (open, ended) = oneshot::channel();
        let assignment = Assignment {
            connection,
            stopping,
            open,
        };
        if self.threads[index].send(assignment).await.is_ok() {
            let _ = ended.await;
        }
    }
}

fn start_thread(
    new_service: impl FnOnce() -> Rc<PeerService> + Send + 'static,
) -> io::Result<mpsc::Sender<Assignment>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (sender, mut assignments) = mpsc::channel::<Assignment>(1);
    let work = move || {
        LocalSet::new().block_on(&runtime, async {
            let service = new_service();
            while let Some(assignment) = assignments.recv().await {
                spawn_local(assignment.serve(Rc::clone(&service)));
            }
        });
    };
    thread::Builder::new()
        .name("sluice-peers".to_owned())
        .spawn(work)?;
    Ok(sender)
}

impl Assignment {
    async fn serve(self, service: Rc<PeerService>) {
        let Self {
            mut connection,
            stopping,
            mut open,
        } = self;
        if let Err(error) = connection.move_to_current_thread() {
            tracing::debug!(%error, "a socket stays registered with the accepting thread");
        }
        tokio::select! {
            () = connection.serve(service, stopping) => {}
            () = open.closed() => {}
        }
    }
}
