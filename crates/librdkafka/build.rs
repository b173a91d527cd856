//! Copies the source of librdkafka from rdkafka-sys, applies `patches/`, and builds a static library.
//!
//! Outside this workspace, rdkafka-sys also builds the original. None of it is linked: our library
//! comes first and whole, so it leaves no symbol for the other to define.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const OWN_FILES: [&str; 8] = [
    "broker_list.c",
    "fair_fetch.c",
    "fair_fetch.h",
    "produce_request.c",
    "produce_request.h",
    "request.c",
    "send_queue.c",
    "send_queue.h",
];

fn main() {
    if let Err(error) = build() {
        for line in error.to_string().lines() {
            println!("cargo::error={line}");
        }
    }
}

fn build() -> Result<()> {
    // Cargo.toml has the version of the source.
    for input in OWN_FILES.iter().chain(&["patches", "Cargo.toml"]) {
        println!("cargo::rerun-if-changed={input}");
    }
    let copy = Path::new(&env::var("OUT_DIR")?).join("librdkafka");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    let source = upstream_source()?;
    run(Command::new("cp").arg("-R").arg(source).arg(&copy))?;
    apply_changes(&copy)?;
    compile(&copy)?;
    // Under its usual name, the search for the library could find that of rdkafka-sys.
    let built = copy.join("src/librdkafka.a");
    fs::rename(&built, built.with_file_name("libsluice_rdkafka.a"))?;
    println!("cargo::rustc-link-search=native={}/src", copy.display());
    println!("cargo::rustc-link-lib=static:+whole-archive=sluice_rdkafka");
    Ok(())
}

/// Returns the folder of librdkafka in the package rdkafka-sys, which cargo has downloaded.
fn upstream_source() -> Result<PathBuf> {
    let metadata = run(Command::new(env::var("CARGO")?)
        .args(["metadata", "--locked", "--format-version", "1"])
        .args(["--filter-platform", &env::var("TARGET")?]))?;
    let metadata: Value = serde_json::from_slice(&metadata)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let manifest = packages
        .find(|package| package["name"] == "rdkafka-sys")
        .and_then(|package| package["manifest_path"].as_str())
        .ok_or("cargo metadata does not list rdkafka-sys")?;
    Ok(Path::new(manifest).with_file_name("librdkafka"))
}

/// Adds our files, and applies the patches in the order of their names.
fn apply_changes(copy: &Path) -> Result<()> {
    for file in OWN_FILES {
        fs::copy(file, copy.join("src").join(file))?;
    }
    let mut patches = Vec::new();
    for entry in fs::read_dir(env::current_dir()?.join("patches"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == "patch") {
            patches.push(path);
        }
    }
    patches.sort();
    for patch in patches {
        // Without fuzz, a hunk fits only where all its lines of context do.
        run(Command::new("patch")
            .args(["--force", "--fuzz=0", "--strip=1", "--input"])
            .arg(patch)
            .current_dir(copy))?;
    }
    Ok(())
}

/// Runs librdkafka's own build, with the optimisation level of cargo's profile.
fn compile(copy: &Path) -> Result<()> {
    let level = env::var("OPT_LEVEL")?;
    let mut c_flags = format!("-O{level} -g0 {}", user_flags("CFLAGS"));
    let mut linker_flags = user_flags("LDFLAGS");
    for library in dependencies()? {
        c_flags += &format!(" -I{}", library.headers);
        linker_flags += &format!(" -L{}", library.binaries);
    }
    run(Command::new(copy.join("configure"))
        .args(["--enable-ssl", "--enable-zlib", "--enable-zstd"])
        .args(["--disable-curl", "--disable-gssapi", "--disable-lz4-ext"])
        .env("CFLAGS", c_flags)
        .env("LDFLAGS", linker_flags)
        .current_dir(copy))?;
    run(Command::new("make")
        .arg("librdkafka.a")
        .env("MAKEFLAGS", env::var("CARGO_MAKEFLAGS")?)
        .current_dir(copy.join("src")))?;
    Ok(())
}

fn user_flags(variable: &str) -> String {
    println!("cargo::rerun-if-env-changed={variable}");
    env::var(variable).unwrap_or_default()
}

/// The folders of a C library that librdkafka uses.
struct Library {
    headers: String,
    binaries: String,
}

/// Returns the C libraries that the dependencies of this crate have built or found. That of the
/// system comes last, since its folders may contain other versions of the others.
fn dependencies() -> Result<Vec<Library>> {
    let zstd = env::var("DEP_ZSTD_ROOT")?;
    let mut libraries = vec![Library {
        headers: format!("{zstd}/include"),
        binaries: zstd,
    }];
    // Not set if the zlib of the system is used.
    if let Ok(zlib) = env::var("DEP_Z_ROOT") {
        libraries.push(Library {
            headers: format!("{zlib}/include"),
            binaries: format!("{zlib}/lib"),
        });
    }
    let openssl_headers = env::var("DEP_OPENSSL_INCLUDE")?;
    libraries.push(Library {
        binaries: format!("{openssl_headers}/../lib"),
        headers: openssl_headers,
    });
    Ok(libraries)
}

/// Runs a program, and returns its standard output.
fn run(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        format!("cannot run {program} ({error}): install the Debian package build-essential")
    })?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{command:?} failed:\n{stdout}{stderr}").into())
}
