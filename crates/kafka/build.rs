//! Applies the patches in `patches/` and adds three C files. `docs/internals/librdkafka.md` says why.
//!
//! rdkafka-sys builds librdkafka as a static library. This script compiles the changed files again.
//! The linker gets them first, so it does not take their originals from that library.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    for file in [
        "patches",
        "fair_fetch.c",
        "fair_fetch.h",
        "idle.c",
        "idle.h",
        "request.c",
    ] {
        println!("cargo::rerun-if-changed={file}");
    }
    let root = env::var("DEP_RDKAFKA_ROOT").map_err(|_| "librdkafka must be linked statically")?;
    let root = PathBuf::from(root);
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut build = cc::Build::new();
    build.includes([&out, &root.join("src")]).include(".");
    build
        .files(["fair_fetch.c", "idle.c", "request.c"])
        .opt_level(2)
        .warnings(false);
    // A header includes those of its own folder, so all must be beside the changed ones.
    for entry in fs::read_dir(root.join("src"))? {
        let name = entry?.file_name();
        if name.as_encoded_bytes().ends_with(b".h") {
            fs::copy(root.join("src").join(&name), out.join(name))?;
        }
    }
    // The layout of librdkafka's structures depends on its flags.
    let settings = fs::read_to_string(root.join("Makefile.config"))
        .map_err(|_| "librdkafka must be built without the feature cmake-build")?;
    let flags = settings
        .lines()
        .filter(|line| line.starts_with("CFLAGS") || line.starts_with("CPPFLAGS"))
        .flat_map(str::split_whitespace);
    for flag in flags.filter(|flag| flag.starts_with("-I") || flag.starts_with("-D")) {
        build.flag(flag);
    }
    for (name, source) in patched_sources(&root.join("src"))? {
        fs::write(out.join(&name), source)?;
        if name.ends_with(".c") {
            build.file(out.join(name));
        }
    }
    build.link_lib_modifier("+whole-archive");
    Ok(build.try_compile("rdkafka_patched")?)
}

/// Applies the patches in the order of their names, and returns the changed files by name. A hunk is
/// found by its text, which must occur exactly once. Its line numbers are ignored.
fn patched_sources(folder: &Path) -> Result<BTreeMap<String, String>, Box<dyn Error>> {
    let patches = fs::read_dir("patches")?.map(|entry| entry.map(|entry| entry.path()));
    let mut patches = patches.collect::<Result<Vec<_>, _>>()?;
    patches.retain(|path| path.extension().is_some_and(|it| it == "patch"));
    patches.sort();
    let mut sources = BTreeMap::new();
    for patch in patches {
        for changes in fs::read_to_string(&patch)?.split("\n--- a/src/").skip(1) {
            let name = changes.lines().next().unwrap_or_default();
            let mut source = match sources.remove(name) {
                Some(source) => source,
                None => fs::read_to_string(folder.join(name))?,
            };
            for hunk in changes.split("\n@@").skip(1) {
                let before = lines_without(hunk, '+');
                let after = lines_without(hunk, '-');
                if source.matches(&before).count() != 1 {
                    let patch = patch.display();
                    return Err(format!("{patch} does not fit {name}:\n{before}").into());
                }
                source = source.replace(&before, &after);
            }
            sources.insert(name.to_owned(), source);
        }
    }
    Ok(sources)
}

fn lines_without(hunk: &str, mark: char) -> String {
    let lines = hunk.lines().skip(1).filter(|line| !line.starts_with(mark));
    lines
        .flat_map(|line| [line.get(1..).unwrap_or_default(), "\n"])
        .collect()
}
