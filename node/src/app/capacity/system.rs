//! Reads how many threads and sockets, and how much address space, the system allows the node, and
//! how many it uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use sluice_runtime::Resources;

/// The stack size that the C library uses for threads if the limit is unlimited.
const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// The address space besides stacks: the heap, and the part that it reserves for each thread.
const HEAP_BYTES: usize = 2 << 30;

/// What the kernel charges a container for a thread: its stack, its page tables and its sockets.
const KERNEL_BYTES_PER_THREAD: u64 = 32 << 10;

/// The system's limits on the threads, sockets and address space of the node. `usize::MAX`
/// means that there is no limit, or that it cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SystemLimits {
    /// The number of threads: the smallest limit of the cgroups, the user and the kernel.
    pub(super) threads: usize,
    /// The number of open files and sockets.
    pub(super) descriptors: usize,
    /// The address space in bytes, including unused stacks.
    pub(super) address_space_bytes: usize,
    /// The address space for the stack of one thread, in bytes.
    pub(super) stack_bytes: usize,
    /// The memory in bytes: the smallest limit of the cgroups (v2).
    pub(super) memory_bytes: usize,
}

impl SystemLimits {
    /// Reads the resource limits of the node's process. `root` is `/`, except in tests.
    pub(super) fn read(root: &Path) -> Self {
        let proc = root.join("proc/self");
        let limits = fs::read_to_string(proc.join("limits")).unwrap_or_default();
        let memberships = fs::read_to_string(proc.join("cgroup")).unwrap_or_default();
        let cgroups = cgroups(root, &memberships);
        let of_cgroups = |name| cgroups.iter().map(move |path| path.join(name));
        let read_number = |path| fs::read_to_string(path).ok()?.trim().parse::<usize>().ok();
        let kernel = ["threads-max", "pid_max"].map(|name| root.join("proc/sys/kernel").join(name));
        let threads = of_cgroups("pids.max")
            .chain(kernel)
            .filter_map(read_number)
            .chain(number_after(&limits, "Max processes"))
            // A stack has two mappings, and the heap needs some too.
            .chain(read_number(root.join("proc/sys/vm/max_map_count")).map(|maps| maps / 3))
            .min();
        let memory = ["Max address space", "Max data size"]
            .into_iter()
            .filter_map(|name| number_after(&limits, name))
            .min();
        Self {
            threads: threads.unwrap_or(usize::MAX),
            descriptors: descriptor_limit(),
            address_space_bytes: memory.unwrap_or(usize::MAX),
            stack_bytes: number_after(&limits, "Max stack size").unwrap_or(DEFAULT_STACK_BYTES),
            memory_bytes: of_cgroups("memory.max")
                .filter_map(read_number)
                .fold(usize::MAX, usize::min),
        }
    }

    /// Returns how many open files and threads fit into all limits.
    pub(super) fn resources(&self, memory_bytes: u64) -> Resources {
        let stacks = self.address_space_bytes.saturating_sub(HEAP_BYTES) / self.stack_bytes.max(1);
        Resources {
            open_files: self.descriptors as u64,
            threads: self.threads.min(stacks) as u64,
            memory_bytes,
        }
    }
}

/// Returns what the process uses. What cannot be read is 0.
pub(super) fn measure_use() -> Resources {
    const FILES: &str = "/proc/self/fd";
    // Since Linux 6.2, the size of the directory is the number of its entries.
    let open_files = fs::metadata(FILES).map_or(0, |files| match files.len() {
        // Reading it needs a descriptor. If that fails, all are in use.
        0 => fs::read_dir(FILES).map_or(descriptor_limit(), Iterator::count) as u64,
        count => count,
    });
    let links = fs::metadata("/proc/self/task").map_or(0, |tasks| tasks.nlink());
    let threads = links.saturating_sub(2);
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = number_after(&status, "RssAnon:").unwrap_or(0) as u64;
    Resources {
        open_files,
        threads,
        memory_bytes: (kib << 10) + threads * KERNEL_BYTES_PER_THREAD,
    }
}

/// Returns how many descriptors (files and sockets) the node may have open. This needs no free
/// descriptor.
pub(super) fn descriptor_limit() -> usize {
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    limits.map_or(usize::MAX, |(soft, _)| {
        usize::try_from(soft).unwrap_or(usize::MAX)
    })
}

/// Raises the soft limit on descriptors (files and sockets) to the hard limit. The soft limit is
/// low by default for programs that use `select`, which supports only 1,024 descriptors. This
/// program does not use it.
pub(super) fn raise_descriptor_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        if soft < hard {
            setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
        } else {
            Ok(())
        }
    });
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// Returns the cgroups of the process and all their parents, for cgroup v1 and v2.
fn cgroups(root: &Path, memberships: &str) -> Vec<PathBuf> {
    let mount = root.join("sys/fs/cgroup");
    let mut found = vec![mount.clone(), mount.join("pids")];
    for line in memberships.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
            continue;
        };
        let base = match controllers {
            "" => mount.clone(),
            names if names.split(',').any(|name| name == "pids") => mount.join("pids"),
            _ => continue,
        };
        let mut at = base;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            at = at.join(part);
            found.push(at.clone());
        }
    }
    found
}

/// Returns the first number of a line in a file of `/proc`; `None` if it is `unlimited`.
fn number_after(text: &str, name: &str) -> Option<usize> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        let proc = root.path().join("proc/self");
        let slice = root.path().join("sys/fs/cgroup/a/b");
        let kernel = root.path().join("proc/sys/kernel");
        for folder in [&proc, &slice, &kernel] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(proc.join("cgroup"), "0::/a/b\n").unwrap();
        let threads = || SystemLimits::read(root.path()).threads;
        assert_eq!(threads(), usize::MAX);
        fs::write(kernel.join("pid_max"), "32768\n").unwrap();
        assert_eq!(threads(), 32_768);
        let limits = "Limit   Soft   Hard   Units\nMax processes    1000    2000    processes\n";
        fs::write(proc.join("limits"), limits).unwrap();
        fs::write(slice.join("pids.max"), "max\n").unwrap();
        assert_eq!(threads(), 1000);
        fs::write(slice.parent().unwrap().join("pids.max"), "300\n").unwrap();
        assert_eq!(threads(), 300);
        fs::write(slice.join("memory.max"), "4096\n").unwrap();
        assert_eq!(SystemLimits::read(root.path()).memory_bytes, 4096);
    }

    #[test]
    fn soft_limits_are_read() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        let limits = "\
Limit                     Soft Limit           Hard Limit           Units
Max data size             8000000000           unlimited            bytes
Max stack size            unlimited            unlimited            bytes
Max address space         unlimited            unlimited            bytes
";
        fs::write(root.path().join("proc/self/limits"), limits).unwrap();
        let read = SystemLimits::read(root.path());
        assert_eq!(
            (read.address_space_bytes, read.stack_bytes),
            (8_000_000_000, DEFAULT_STACK_BYTES)
        );
        assert_eq!(read.resources(0).threads, 2_790);
    }
}
