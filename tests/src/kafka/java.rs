//! Compiles a Java program and runs it with Kafka's Java clients.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde::de::DeserializeOwned;

use super::builder::run_blocking;
use super::jars::{Jars, default_jars};
use crate::run_dir::RunDir;
use crate::{Error, process};

/// A compiled Java program that can use Kafka's Java clients. Its classes are removed when
/// this value is dropped.
#[derive(Debug)]
pub struct JavaProgram {
    main: String,
    classes: RunDir,
    jars: Jars,
}

impl JavaProgram {
    /// Compiles the source of the class `main` against Kafka's jars. The source must be one file
    /// without a package.
    ///
    /// # Errors
    /// If there is no JDK, or if the program has an error.
    pub async fn compile(main: &str, source: &str) -> Result<Self, Error> {
        let main = main.to_owned();
        let source = source.to_owned();
        run_blocking(move || {
            let jars = default_jars()?;
            let classes = RunDir::create("java")?;
            let file = classes.path().join(format!("{main}.java"));
            fs::write(&file, source).map_err(Error::io("write a Java program"))?;
            // A JDK has the compiler beside the JVM.
            let mut compiler = Command::new(Path::new(jars.java()).with_file_name("javac"));
            compiler.arg("-cp").arg(jars.class_path());
            compiler.arg("-d").arg(classes.path()).arg(file);
            process::run_to_success("javac", &mut compiler)?;
            Ok(Self {
                main,
                classes,
                jars,
            })
        })
        .await
    }

    /// Runs the program until it ends, and parses the JSON object that it prints in one line.
    /// `options` are those of the JVM, such as `-Xmx64m`.
    ///
    /// # Errors
    /// If the program fails.
    ///
    /// # Panics
    /// If it prints no such line.
    pub async fn run<T: DeserializeOwned>(
        &self,
        options: &[&str],
        arguments: Vec<String>,
    ) -> Result<T, Error> {
        let mut class_path = self.jars.class_path();
        class_path.push(":");
        class_path.push(self.classes.path());
        let mut java = Command::new(self.jars.java());
        java.args(options).arg("-cp").arg(class_path);
        java.arg(&self.main).args(arguments);
        let main = self.main.clone();
        let output = run_blocking(move || process::run_to_success(&main, &mut java)).await?;
        let mut objects = output.lines().filter(|line| line.starts_with('{'));
        let result = objects.next().map(serde_json::from_str);
        match result {
            Some(Ok(result)) => Ok(result),
            Some(Err(_)) | None => panic!("{} prints no result: {output}", self.main),
        }
    }
}
