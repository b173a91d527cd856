//! Finds a git commit of the repository and writes its sources to a folder.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use sluice_tests::process::{run_command, run_to_success};
use sluice_tests::{Error, workspace};

/// Identifies a git commit that exists in the repository. It is parsed from everything that git
/// accepts, such as `HEAD~1`, a tag or a hash.
#[derive(Debug, Clone)]
pub(crate) struct SourceCommit {
    repository: PathBuf,
    name: String,
    hash: String,
}

impl FromStr for SourceCommit {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::find(workspace::root(), name)
    }
}

impl SourceCommit {
    fn find(repository: &Path, name: &str) -> Result<Self, String> {
        let mut lookup = git(repository);
        lookup
            .args(["rev-parse", "--verify", "--quiet", "--end-of-options"])
            .arg(format!("{name}^{{commit}}"));
        match run_command(&mut lookup) {
            Ok((status, output)) if status.success() => Ok(Self {
                repository: repository.to_owned(),
                name: name.to_owned(),
                hash: output.lines().next().unwrap_or_default().to_owned(),
            }),
            Ok((_, output)) if output.is_empty() => {
                Err("this repository has no such commit".to_owned())
            }
            Ok((_, output)) => Err(output.trim().to_owned()),
            Err(error) => Err(format!("git cannot be run: {error}")),
        }
    }

    /// Writes the sources of this commit to `folder/source`, and returns that path. If they are
    /// already there, the files do not change, so cargo compiles nothing again.
    ///
    /// # Errors
    /// If git or tar fails, or if the folder cannot be written.
    pub(super) fn extract_into(&self, folder: &Path) -> Result<PathBuf, Error> {
        let source = folder.join("source");
        let extracted = folder.join("commit");
        if fs::read_to_string(&extracted).is_ok_and(|hash| hash == self.hash) {
            return Ok(source);
        }
        let clear = || {
            // If this process is interrupted, the next one must not use incomplete sources.
            fs::write(&extracted, "")?;
            if source.exists() {
                fs::remove_dir_all(&source)?;
            }
            fs::create_dir_all(&source)
        };
        clear().map_err(Error::io(format!("clear {}", source.display())))?;
        let archive = folder.join("source.tar");
        let mut pack = git(&self.repository);
        pack.args(["archive", "--output"]).arg(&archive);
        run_to_success("git archive", pack.arg(&self.hash))?;
        // With `--touch`, all files are newer than the last build. Otherwise they would have the time
        // of the commit, and cargo would not compile them again.
        let mut unpack = Command::new("tar");
        unpack.args(["--extract", "--touch", "--file"]);
        unpack.arg(&archive).arg("--directory").arg(&source);
        run_to_success("tar", &mut unpack)?;
        fs::write(&extracted, &self.hash)
            .map_err(Error::io(format!("write {}", extracted.display())))?;
        Ok(source)
    }
}

/// Prints the name and the first digits of the hash.
impl fmt::Display for SourceCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:.9})", self.name, self.hash)
    }
}

/// Returns a call of git for the repository in this folder.
fn git(repository: &Path) -> Command {
    let mut git = Command::new("git");
    // A git hook sets these variables, and they take precedence over the folder.
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        git.env_remove(variable);
    }
    git.arg("-C").arg(repository);
    git
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a repository in this folder. Each of its commits replaces the only file by the next
    /// one.
    fn create_repository(folder: &Path, files: &[&str]) {
        fs::create_dir(folder).unwrap();
        let run = |arguments: &[&str]| {
            let settings = ["user.name=a", "user.email=a@b", "commit.gpgsign=false"];
            let settings = settings.iter().flat_map(|setting| ["-c", *setting]);
            run_to_success("git", git(folder).args(settings).args(arguments)).unwrap();
        };
        run(&["init", "--quiet"]);
        for (number, file) in files.iter().copied().enumerate() {
            if number > 0 {
                fs::remove_file(folder.join(files[number - 1])).unwrap();
            }
            fs::write(folder.join(file), "text").unwrap();
            run(&["add", "--all"]);
            run(&["commit", "--quiet", "--message", file]);
        }
    }

    #[test]
    fn the_sources_of_a_commit_replace_those_of_another() {
        let folder = tempfile::tempdir().unwrap();
        let repository = folder.path().join("repository");
        create_repository(&repository, &["old", "new"]);
        for (name, file) in [("HEAD", "new"), ("HEAD~1", "old"), ("HEAD~1", "old")] {
            let commit = SourceCommit::find(&repository, name).unwrap();
            let source = commit.extract_into(folder.path()).unwrap();
            let files = fs::read_dir(source).unwrap();
            let files: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
            assert_eq!(files, [file], "{commit}");
        }
    }

    #[test]
    fn a_commit_that_does_not_exist_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let repository = folder.path().join("repository");
        create_repository(&repository, &["file"]);
        for name in ["HEAD~1", "no-such-branch", ""] {
            let refused = SourceCommit::find(&repository, name).unwrap_err();
            assert_eq!(refused, "this repository has no such commit");
        }
    }
}
