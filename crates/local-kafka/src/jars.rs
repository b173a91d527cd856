//! Finds or downloads the jars of Apache Kafka, and runs Kafka's programs.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use crate::{Error, maven, process, settings};

const POM: &str = include_str!("../pom.xml");

/// The version of Kafka in `pom.xml`.
pub const DEFAULT_VERSION: &str = "4.4.0";

/// The paths of the Java program and of Kafka's jars.
#[derive(Debug, Clone)]
pub struct Jars {
    version: String,
    java: OsString,
    class_path: OsString,
    class_archive: PathBuf,
    /// The option with which JVMs use or create an archive of their classes.
    archive_option: Option<OsString>,
}

impl Jars {
    /// Finds Java, and downloads this version of Kafka into `cache`, unless an earlier run has done
    /// so.
    ///
    /// # Errors
    /// If Java or Maven is missing, or if the download fails.
    pub fn fetch(version: &str, cache: &Path) -> Result<Self, Error> {
        let java = maven::find_java()?;
        let folder = fetch_jars(&POM.replace(DEFAULT_VERSION, version), cache)?;
        Self::in_folder(java, &folder, version)
    }

    /// Finds Java, and the jars of the release of Kafka that was unpacked to `home`.
    ///
    /// # Errors
    /// If Java is missing, or if the folder has no Kafka.
    pub fn of_release(home: &Path) -> Result<Self, Error> {
        let not_kafka = || Error::NotKafka(home.to_owned());
        // Kafka runs in another working directory.
        let folder = home.join("libs").canonicalize().map_err(|_| not_kafka())?;
        let jars = list_jars(&folder).map_err(Error::io(format!("read {}", folder.display())))?;
        let mut names = jars.iter().filter_map(|jar| jar.file_stem()?.to_str());
        let version = names.find_map(|name| name.strip_prefix("kafka-clients-"));
        let version = version.ok_or_else(not_kafka)?;
        Self::in_folder(maven::find_java()?, &folder, version)
    }

    fn in_folder(java: maven::Java, folder: &Path, version: &str) -> Result<Self, Error> {
        let class_path = list_jars(folder)
            .and_then(|jars| env::join_paths(jars).map_err(io::Error::other))
            .map_err(Error::io(format!("read {}", folder.display())))?;
        // An archive is valid only for one version of Java and for one class path.
        let valid_for = format!("{}{}", java.version, class_path.to_string_lossy());
        let class_archive = folder.join(format!("{}.jsa", maven::short_hash(&valid_for)));
        Ok(Self {
            version: version.to_owned(),
            java: java.program,
            class_path,
            class_archive,
            archive_option: None,
        })
    }

    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns whether this version of Kafka cannot run without ZooKeeper.
    pub fn needs_zookeeper(&self) -> bool {
        self.version.starts_with("2.")
    }

    /// Returns the path of the `java` program that runs Kafka.
    pub fn java(&self) -> &OsStr {
        &self.java
    }

    pub fn class_path(&self) -> OsString {
        self.class_path.clone()
    }

    /// Returns where the archive of Kafka's classes is, or has to be created.
    pub fn class_archive(&self) -> &Path {
        &self.class_archive
    }

    /// Lets Kafka's JVMs use an archive of their classes. A JVM that does not accept it reads the
    /// jars.
    pub fn with_class_archive(self, archive: &Path) -> Self {
        self.with_archive_option("-XX:SharedArchiveFile=", archive)
    }

    /// Lets each of Kafka's JVMs write an archive of its classes when it ends.
    pub fn archive_classes_to(self, archive: &Path) -> Self {
        self.with_archive_option("-XX:ArchiveClassesAtExit=", archive)
    }

    fn with_archive_option(mut self, name: &str, archive: &Path) -> Self {
        let mut option = OsString::from(name);
        option.push(archive);
        self.archive_option = Some(option);
        self
    }

    /// Returns the arguments that run the class `main` with Kafka's jars, in a JVM that starts
    /// quickly. With one compiler tier and the serial garbage collector, a broker starts in a third
    /// of the time.
    pub fn arguments(&self, heap_mib: u32, main: &str) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec![
            format!("-Xmx{heap_mib}m").into(),
            "-XX:+UseSerialGC".into(),
            "-XX:TieredStopAtLevel=1".into(),
            "-XX:-UsePerfData".into(),
            "-Djava.awt.headless=true".into(),
            "-cp".into(),
            self.class_path(),
            main.into(),
        ];
        if let Some(option) = &self.archive_option {
            arguments.insert(0, option.clone());
        }
        arguments
    }

    /// Returns the arguments that run a broker whose settings are [in this folder](settings::write).
    pub fn broker_arguments(&self, heap_mib: u32, folder: &Path) -> Vec<OsString> {
        let mut log_settings = OsString::from("-Dlog4j2.configurationFile=");
        log_settings.push(folder.join(settings::LOG_FILE));
        let mut arguments = vec![log_settings];
        arguments.extend(self.arguments(heap_mib, "kafka.Kafka"));
        arguments.push(folder.join(settings::SERVER_FILE).into_os_string());
        arguments
    }

    /// Creates the data folder of a broker whose settings are [in this folder](settings::write).
    ///
    /// # Errors
    /// If the program cannot be started, or fails.
    pub fn format_storage(&self, folder: &Path) -> Result<(), Error> {
        let properties = folder.join(settings::SERVER_FILE);
        let [format, id_flag, id, file_flag] =
            ["format", "-t", settings::CLUSTER_ID, "-c"].map(OsStr::new);
        let arguments = [format, id_flag, id, file_flag, properties.as_os_str()];
        self.run("kafka.tools.StorageTool", &arguments).map(drop)
    }

    /// Runs one of Kafka's command-line programs until it ends. Blocks for a second or two.
    ///
    /// # Errors
    /// If the program cannot be started, or fails.
    pub fn run(&self, main: &str, arguments: &[&OsStr]) -> Result<String, Error> {
        let mut command = Command::new(&self.java);
        command.args(self.arguments(128, main)).args(arguments);
        process::run_to_success(main, &mut command)
    }
}

/// Returns the folder with the jars for this text of a `pom.xml`.
fn fetch_jars(text: &str, cache: &Path) -> Result<PathBuf, Error> {
    maven::fetch_once(&cache.join("kafka"), text, |scratch, into| {
        let pom = scratch.join("pom.xml");
        fs::write(&pom, text).map_err(Error::io(format!("write {}", pom.display())))?;
        maven::run([
            OsString::from("-f"),
            pom.into_os_string(),
            "dependency:copy-dependencies".into(),
            "-DincludeScope=runtime".into(),
            format!("-DoutputDirectory={}", into.display()).into(),
        ])
    })
}

/// Returns all jars in this folder, always in the same order.
fn list_jars(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut jars = Vec::new();
    for entry in fs::read_dir(folder)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "jar") {
            jars.push(file);
        }
    }
    jars.sort();
    Ok(jars)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise, tests of other versions would run with the default one.
    #[test]
    fn the_default_version_is_that_of_the_pom() {
        assert!(POM.contains(&format!("<version>{DEFAULT_VERSION}</version>")));
    }
}
