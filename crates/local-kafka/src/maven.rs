//! Downloads files with Maven, once for all processes, and finds Java.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::{Error, process};

/// Returns the folder in `cache` with the files that `fetch` has downloaded. `fetch` is called once
/// for each `version`, with a folder for temporary files and the folder for the result. This takes
/// some minutes when Maven runs for the first time.
///
/// # Errors
/// If `fetch` fails, or the cache cannot be written.
pub fn fetch_once(
    cache: &Path,
    version: &str,
    fetch: impl FnOnce(&Path, &Path) -> Result<(), Error>,
) -> Result<PathBuf, Error> {
    let folder = cache.join(short_hash(version));
    if folder.is_dir() {
        return Ok(folder);
    }
    let in_cache = || Error::io(format!("write to {}", cache.display()));
    fs::create_dir_all(cache).map_err(in_cache())?;
    // Processes may start at the same time: one of them downloads, the others wait for its result.
    let lock = File::create(cache.join("lock")).map_err(in_cache())?;
    lock.lock().map_err(in_cache())?;
    if folder.is_dir() {
        return Ok(folder);
    }
    eprintln!("Downloading with Maven into {}, once.", cache.display());
    let scratch = cache.join("fetching");
    if scratch.exists() {
        fs::remove_dir_all(&scratch).map_err(in_cache())?;
    }
    let into = scratch.join("fetched");
    fs::create_dir_all(&into).map_err(in_cache())?;
    fetch(&scratch, &into)?;
    // The folder gets its final name only when it is complete.
    fs::rename(&into, &folder).map_err(in_cache())?;
    fs::remove_dir_all(&scratch).map_err(in_cache())?;
    Ok(folder)
}

pub(crate) fn short_hash(text: &str) -> String {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Runs Maven until it ends, and prints each jar that it has downloaded to standard error.
///
/// # Errors
/// If Maven is missing, or fails.
pub fn run<A: AsRef<OsStr>>(arguments: impl IntoIterator<Item = A>) -> Result<(), Error> {
    let mut maven = Command::new("mvn");
    maven.arg("--batch-mode").args(arguments);
    let maven = maven.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut maven = maven.map_err(Error::MavenMissing)?;
    let stdout = maven.stdout.take().expect("the output is piped");
    let mut errors = Vec::new();
    for line in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if let Some(jar) = downloaded_jar(&line) {
            eprintln!("  {jar}");
        } else if line.contains("ERROR") {
            errors.push(line.into_owned());
        }
    }
    let status = maven.wait().map_err(Error::io("run Maven"))?;
    if status.success() {
        Ok(())
    } else {
        Err(Error::CommandFailed {
            program: "Maven".to_owned(),
            status: status.to_string(),
            output: errors.join("\n"),
        })
    }
}

/// Parses `[INFO] Downloaded from central: https://…/name.jar (9.7 MB at 3 MB/s)`.
fn downloaded_jar(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("Downloaded from ")?;
    let url = rest.split(' ').find(|word| word.ends_with(".jar"))?;
    url.rsplit('/').next()
}

/// The path and the version of the installed Java that runs Kafka.
pub struct Java {
    pub program: OsString,
    /// What the program prints about its version.
    pub(crate) version: String,
}

/// Finds Java 25 or newer.
///
/// # Errors
/// If there is none.
pub fn find_java() -> Result<Java, Error> {
    let java = match env::var_os("JAVA_HOME") {
        Some(home) if !home.is_empty() => Path::new(&home).join("bin/java").into_os_string(),
        _ => OsString::from("java"),
    };
    let shown = java.to_string_lossy().into_owned();
    let (_, output) =
        process::run_command(Command::new(&java).arg("-version")).map_err(|error| {
            Error::JavaMissing {
                found: format!("{shown} cannot be run ({error})"),
            }
        })?;
    match major_version(&output) {
        Some(major) if major >= 25 => Ok(Java {
            program: java,
            version: output,
        }),
        Some(major) => Err(Error::JavaMissing {
            found: format!("{shown} is Java {major}"),
        }),
        None => Err(Error::JavaMissing {
            found: format!("{shown} does not print its version"),
        }),
    }
}

/// Parses the output of `java -version`: `openjdk version "17.0.15" …`, or `"1.8.0_402"` for old
/// versions.
fn major_version(output: &str) -> Option<u32> {
    let (_, rest) = output.split_once("version \"")?;
    let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
    match numbers.next()?.parse().ok()? {
        1 => numbers.next()?.parse().ok(),
        major => Some(major),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_each_jar_once() {
        let line = |verb, file| format!("[INFO] {verb} from central: https://example.com/1/{file}");
        let done = line("Downloaded", "a-1.jar (9 MB at 3 MB/s)");
        assert_eq!(downloaded_jar(&done), Some("a-1.jar"));
        assert_eq!(downloaded_jar(&line("Downloading", "a-1.jar")), None);
        assert_eq!(downloaded_jar(&line("Downloaded", "a-1.pom (1 kB)")), None);
    }

    #[test]
    fn the_version_of_java_is_read_in_both_styles() {
        assert_eq!(
            major_version("openjdk version \"17.0.15\" 2025-04-15\n"),
            Some(17)
        );
        assert_eq!(major_version("java version \"1.8.0_402\"\n"), Some(8));
        assert_eq!(
            major_version("openjdk version \"21\" 2023-09-19\n"),
            Some(21)
        );
        assert_eq!(major_version("bash: java: command not found"), None);
    }
}
