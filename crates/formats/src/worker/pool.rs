//! Starts worker processes, and gives them work.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use nix::libc::{SIGABRT, SIGSEGV, SIGXCPU};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use sluice_runtime::{Permit, Permits};
use sluice_types::PrincipalName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::protocol::{self, Compiled, Encoding, Request};
use crate::SchemaMismatch;
use crate::schema::{Document, SchemaType};

/// How long a worker may take that gets no processor time, for example because it was stopped.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// For how many schemas it is remembered that they cannot be compiled, and for how long.
const MAX_REFUSALS: u64 = 256;
const REFUSAL_TTL: Duration = Duration::from_secs(600);

/// The number and the limits of the worker processes.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// The arguments with which the running program calls [`run_worker`](super::run_worker).
    pub args: &'static [&'static str],
    /// The most workers. They start when they are needed, and one principal can use half of them.
    pub count: usize,
    /// The memory of each.
    pub memory_bytes: u64,
    /// The processor time for compiling one schema, or for encoding one value. Up to a second more
    /// may be used.
    pub cpu_seconds: u64,
}

/// The text of a schema, from which any worker can compile it.
#[derive(Debug)]
pub(crate) struct Source {
    /// The same for equal sources, and only for them.
    pub(crate) key: u64,
    pub(crate) schema_type: &'static SchemaType,
    pub(crate) documents: Vec<Document>,
}

impl Source {
    /// Returns its bytes if the node must keep it for workers that encode values, and otherwise 0.
    pub(crate) fn kept_bytes(&self) -> usize {
        if self.schema_type.is_compiled_in_node() {
            return 0;
        }
        self.documents.iter().map(Document::bytes).sum()
    }
}

/// Why work has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkerError {
    /// The schema is not valid, or needs more memory than a worker has.
    Refused(String),
    /// A value needs more memory than a worker has.
    Memory {
        limit: u64,
    },
    Time,
    /// No worker could be started, or something else has ended it.
    Failed,
}

/// The work of one principal with one schema.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SchemaUse {
    principal: Option<PrincipalName>,
    source_key: u64,
}

pub(crate) struct Workers {
    config: WorkerConfig,
    permits: Permits,
    /// Taken first, so that other schemas do not wait for all the requests with a costly one.
    schema_permits: Permits<SchemaUse>,
    /// Why sources cannot be compiled, by their keys. Finding that out can take longer than a client
    /// waits, and its retries would occupy a worker forever.
    refusals: Cache<u64, WorkerError>,
    idle: Mutex<Vec<Worker>>,
    /// The runtime that drives the sockets. The runtime of a caller may end before the worker.
    runtime: Handle,
}

/// The right to use a worker. Clones share it. If work is dropped, its worker is killed.
#[derive(Clone)]
pub(crate) struct WorkerPermit {
    workers: Arc<Workers>,
    _permits: Arc<[Permit; 2]>,
}

struct Worker {
    process: Child,
    socket: UnixStream,
    memory_bytes: u64,
    /// A worker keeps its schemas until it runs out of memory, and is then replaced.
    schemas: HashMap<u64, Compiled>,
}

impl Workers {
    pub(crate) fn new(config: WorkerConfig, runtime: Handle) -> Self {
        Self {
            permits: Permits::new(config.count, (config.count / 2).max(1)),
            schema_permits: Permits::per_key(config.count),
            refusals: Cache::builder()
                .max_capacity(MAX_REFUSALS)
                .eviction_policy(EvictionPolicy::lru())
                .time_to_live(REFUSAL_TTL)
                .build(),
            config,
            idle: Mutex::default(),
            runtime,
        }
    }

    pub(crate) async fn acquire_worker(
        self: &Arc<Self>,
        principal: Option<&PrincipalName>,
        source_key: u64,
    ) -> WorkerPermit {
        let schema_use = SchemaUse {
            principal: principal.cloned(),
            source_key,
        };
        let of_schema = self.schema_permits.acquire(Some(&schema_use)).await;
        let of_principal = self.permits.acquire(principal).await;
        WorkerPermit {
            workers: Arc::clone(self),
            _permits: Arc::new([of_schema, of_principal]),
        }
    }

    async fn start(&self) -> io::Result<Worker> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut worker = {
            let _runtime = self.runtime.enter();
            // This is the running program even after an upgrade has replaced its file.
            let process = Command::new("/proc/self/exe")
                .arg0("sluice")
                .args(self.config.args)
                .env(&*super::WORKER_VARIABLE.to_string_lossy(), "1")
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                // The node still needs it after Ctrl-C, while it drains.
                .process_group(0)
                .kill_on_drop(true)
                .spawn()?;
            Worker {
                process,
                socket: UnixStream::from_std(ours)?,
                memory_bytes: self.config.memory_bytes,
                schemas: HashMap::new(),
            }
        };
        for limit in [self.config.memory_bytes, self.config.cpu_seconds] {
            worker.socket.write_u64(limit).await?;
        }
        Ok(worker)
    }
}

impl WorkerPermit {
    /// Compiles a schema. While the permit is held, the node has the memory to do the same.
    pub(crate) async fn compile(&self, source: &Source) -> Result<Compiled, WorkerError> {
        let (worker, compiled) = self.worker_with(source, true).await?;
        if !source.schema_type.is_compiled_in_node()
            || compiled.peak_bytes <= worker.memory_bytes / 2
        {
            self.workers.idle.lock().push(worker);
        }
        Ok(compiled)
    }

    /// Encodes the first of these JSON texts, at least one. Returns the result and the data of each.
    pub(crate) async fn encode(
        &self,
        source: &Arc<Source>,
        encoding: &Encoding,
        texts: &[&[u8]],
    ) -> Result<Vec<(Result<(), SchemaMismatch>, Bytes)>, WorkerError> {
        self.prepare_worker(source).await?;
        let mut is_first = true;
        loop {
            let (mut worker, _) = self.worker_with(source, is_first).await?;
            let request = Request::Encode {
                key: source.key,
                encoding: encoding.clone(),
                explains: is_first,
            };
            match worker.call::<Vec<_>>(&request, texts).await {
                Ok((results, data)) => {
                    self.workers.idle.lock().push(worker);
                    return Ok(results.into_iter().zip(data).collect());
                }
                // The cause can be the worker's other schemas, or the explanation of a mismatch.
                Err(_) if is_first => is_first = false,
                Err(error) => return Err(error),
            }
        }
    }

    /// Compiles a schema unless an idle worker has it. That continues if the future is dropped, or a
    /// client with a short timeout would start it again and again.
    async fn prepare_worker(&self, source: &Arc<Source>) -> Result<(), WorkerError> {
        let has_schema = |worker: &Worker| worker.schemas.contains_key(&source.key);
        if self.workers.idle.lock().iter().any(has_schema) {
            return Ok(());
        }
        let permit = self.clone();
        let source = Arc::clone(source);
        let compiling = self.workers.runtime.spawn(async move {
            let (worker, _) = permit.worker_with(&source, true).await?;
            permit.workers.idle.lock().push(worker);
            Ok(())
        });
        compiling.await.map_err(failed)?
    }

    /// Returns a worker that has compiled the schema. Only a new worker can show that it is too large.
    /// Unless it `may_reuse` one, the caller's own worker must have ended.
    async fn worker_with(
        &self,
        source: &Source,
        may_reuse: bool,
    ) -> Result<(Worker, Compiled), WorkerError> {
        let refusals = &self.workers.refusals;
        if let Some(refusal) = refusals.get(&source.key).await {
            return Err(refusal);
        }
        let compiled = self.compile_in_worker(source, may_reuse).await;
        if let Err(refusal @ (WorkerError::Refused(_) | WorkerError::Time)) = &compiled {
            refusals.insert(source.key, refusal.clone()).await;
        }
        compiled
    }

    async fn compile_in_worker(
        &self,
        source: &Source,
        may_reuse: bool,
    ) -> Result<(Worker, Compiled), WorkerError> {
        let mut used = may_reuse.then(|| self.take_idle(source.key)).flatten();
        loop {
            let is_new = used.is_none();
            let mut worker = match used.take() {
                Some(worker) => worker,
                None => self.workers.start().await.map_err(failed)?,
            };
            match worker.compile(source).await {
                Ok(Ok(compiled)) => return Ok((worker, compiled)),
                Ok(Err(reason)) => {
                    self.workers.idle.lock().push(worker);
                    return Err(WorkerError::Refused(reason));
                }
                Err(WorkerError::Memory { limit }) if is_new => {
                    return Err(WorkerError::Refused(format!(
                        "with its references, it needs more than {limit} bytes of memory: raise \
                         limits.schema_bytes"
                    )));
                }
                Err(error) if is_new || error == WorkerError::Time => return Err(error),
                Err(_) => {}
            }
        }
    }

    fn take_idle(&self, key: u64) -> Option<Worker> {
        let mut idle = self.workers.idle.lock();
        match idle.iter().rposition(|it| it.schemas.contains_key(&key)) {
            Some(at) => Some(idle.remove(at)),
            None => idle.pop(),
        }
    }
}

impl Worker {
    async fn compile(&mut self, source: &Source) -> Result<Result<Compiled, String>, WorkerError> {
        if let Some(compiled) = self.schemas.get(&source.key) {
            return Ok(Ok(compiled.clone()));
        }
        let documents = source.documents.iter();
        let texts: Vec<_> = documents.clone().map(|it| it.text.as_bytes()).collect();
        let request = Request::Compile {
            key: source.key,
            registry_name: source.schema_type.registry_name.to_owned(),
            documents: documents.map(Document::without_text).collect(),
        };
        let (compiled, _): (Result<Compiled, String>, _) = self.call(&request, &texts).await?;
        Ok(compiled.inspect(|it| drop(self.schemas.insert(source.key, it.clone()))))
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        parts: &[&[u8]],
    ) -> Result<(T, Vec<Bytes>), WorkerError> {
        let exchange = async {
            let socket = &mut self.socket;
            socket.write_all(&protocol::write(request, parts)?).await?;
            let mut message = vec![0; socket.read_u64().await? as usize];
            socket.read_exact(&mut message).await?;
            protocol::read(message)
        };
        let result = timeout(RESPONSE_TIMEOUT, exchange).await;
        if let Ok(response) = result.map_err(failed)? {
            return Ok(response);
        }
        // A process that has begun to exit keeps its status.
        let _ = self.process.start_kill();
        let status = self.process.wait().await.map_err(failed)?;
        Err(match status.signal() {
            // A failed allocation aborts, and so does a stack overflow if Rust can handle it.
            Some(SIGABRT | SIGSEGV) => WorkerError::Memory {
                limit: self.memory_bytes,
            },
            Some(SIGXCPU) => WorkerError::Time,
            _ => failed(status),
        })
    }
}

fn failed(reason: impl std::fmt::Display) -> WorkerError {
    tracing::warn!(%reason, "a worker process for schemas has failed");
    WorkerError::Failed
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;
    use crate::tests::WORKERS;

    fn one_worker() -> Arc<Workers> {
        let config = WorkerConfig {
            count: 1,
            ..WORKERS
        };
        Arc::new(Workers::new(config, Handle::current()))
    }

    #[tokio::test]
    async fn schemas_take_turns() {
        let workers = one_worker();
        let served = Mutex::new(Vec::new());
        let convert = async |source_key| {
            let _permit = workers.acquire_worker(None, source_key).await;
            served.lock().push(source_key);
            tokio::task::yield_now().await;
        };
        join_all([1, 1, 1, 1, 2].map(convert)).await;
        assert_eq!(*served.lock(), [1, 2, 1, 1, 1]);
    }

    #[tokio::test]
    async fn a_refusal_is_remembered_although_its_client_has_left() {
        let workers = one_worker();
        let invalid = || Source {
            key: 1,
            schema_type: SchemaType::named("JSON").unwrap(),
            documents: vec![Document::default()],
        };
        let permit = workers.acquire_worker(None, 1).await;
        let abandoned = permit.prepare_worker(&Arc::new(invalid())).now_or_never();
        assert_eq!(abandoned, None);
        drop(permit);
        let permit = workers.acquire_worker(None, 1).await;
        workers.idle.lock().clear();

        let refusal = permit.compile(&invalid()).await.err();
        assert!(matches!(refusal, Some(WorkerError::Refused(_))));
        assert!(workers.idle.lock().is_empty());
    }
}
