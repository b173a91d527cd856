//! Builds the `sluice` binary that tests and benchmarks run as a node.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use crate::{Error, node_process, workspace};

/// Returns the path of the node binary under test. It is built once per test process, with the
/// cargo profile of the tests. If `SLUICE_TEST_NODE` is set, that binary is used instead.
pub async fn node_binary() -> Result<&'static Path, Error> {
    static BINARY: OnceCell<PathBuf> = OnceCell::const_new();
    let built = BINARY.get_or_try_init(async || match env::var_os("SLUICE_TEST_NODE") {
        Some(path) if !path.is_empty() => Ok(PathBuf::from(path)),
        // If several processes build at the same time, cargo makes them wait for each other.
        _ => spawn_blocking(|| build_node(workspace::root(), &workspace::target_dir()))
            .await
            .expect("the build does not panic"),
    });
    Ok(built.await?)
}

/// Builds the node of the workspace in the folder `source`, with the cargo profile of this process.
/// Returns the path of the binary.
pub fn build_node(source: &Path, target_dir: &Path) -> Result<PathBuf, Error> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    // `cargo test` sets these variables for this process. The build script of ring depends on them, so
    // ring and all crates that use it would be compiled again.
    for (name, _) in env::vars_os() {
        if ["CARGO_MANIFEST_", "CARGO_PKG_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            build.env_remove(name);
        }
    }
    let profile = workspace::profile();
    build.args(["build", "--profile", &profile]);
    // Tests reuse what they have compiled. Benchmarks measure the program that we ship, which lacks
    // the features of `crates/test-features`.
    if profile != "dev" {
        build.args(["--package", "sluice-node"]);
    }
    let output = build
        .args(["--locked", "--bin", "sluice"])
        .arg("--message-format=json-render-diagnostics")
        .arg("--manifest-path")
        .arg(source.join("Cargo.toml"))
        .arg("--target-dir")
        .arg(target_dir)
        // Cargo reads `.cargo/config.toml` in this folder, so all sources are built with the same flags.
        .current_dir(workspace::root())
        .stdin(Stdio::null())
        .output()
        .map_err(Error::io("run cargo"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let executable = node_process::json_lines(&printed)
        .filter(|message| message["reason"] == "compiler-artifact")
        .filter(|message| message["target"]["name"] == "sluice")
        .find_map(|message| message["executable"].as_str().map(PathBuf::from));
    match executable {
        Some(path) if output.status.success() => Ok(path),
        _ => Err(Error::CommandFailed {
            program: "cargo build --bin sluice".to_owned(),
            status: output.status.to_string(),
            output: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
    }
}
