//! Runs a real schema registry for tests: Apicurio Registry, which has Confluent's API.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::{Certificate, Client};
use serde_json::{Value, json};
use sluice_local_kafka::maven;
use sluice_runtime::http_client_builder;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use crate::ports::ReservedPort;
use crate::process::{self, ChildProcess};
use crate::run_dir::RunDir;
use crate::{Error, wait, workspace};

const ARTIFACT: &str = "io.apicurio:apicurio-registry-app:3.0.9:tar.gz:all";
const JAR: &str = "apicurio-registry-app-3.0.9-runner.jar";
const API_PATH: &str = "/apis/ccompat/v7";
/// The files of a registry with TLS.
const KEY_STORE: &str = "keys.p12";
const CERTIFICATE: &str = "certificate.pem";
const PASSWORD: &str = "of-a-test";
/// The time that the registry has to start: 15 s on an idle machine, much longer on a busy one.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs a schema registry in its own JVM, which keeps its schemas in memory. It is killed when this
/// value is dropped.
///
/// ```no_run
/// # async fn example() {
/// use serde_json::json;
/// use sluice_tests::{TestSchemaRegistry, unique};
///
/// let registry = TestSchemaRegistry::shared().await;
/// let id = registry.register(&unique("orders-value"), &json!("string")).await;
/// # }
/// ```
#[derive(Debug)]
pub struct TestSchemaRegistry {
    /// Stands before `run`, because fields are dropped in order: the process must end before its
    /// folder is removed.
    process: Mutex<ChildProcess>,
    http: Client,
    scheme: Scheme,
    port: ReservedPort,
    run: RunDir,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
}

impl TestSchemaRegistry {
    /// Returns the registry that all tests of this process share. The first call starts it; it ends
    /// with the test process. Use [`unique`](crate::unique) subject names.
    ///
    /// # Panics
    /// If it cannot be started. The message says what to do.
    pub async fn shared() -> &'static Self {
        static SHARED: OnceCell<TestSchemaRegistry> = OnceCell::const_new();
        let start = async || Self::try_start(Scheme::Http).await;
        match SHARED.get_or_try_init(start).await {
            Ok(registry) => registry,
            Err(error) => panic!("{error}"),
        }
    }

    /// Starts a registry that accepts only TLS, with a self-signed
    /// [`certificate`](Self::certificate).
    ///
    /// # Panics
    /// If it cannot be started. The message says what to do.
    pub async fn start_with_tls() -> Self {
        match Self::try_start(Scheme::Https).await {
            Ok(registry) => registry,
            Err(error) => panic!("{error}"),
        }
    }

    async fn try_start(scheme: Scheme) -> Result<Self, Error> {
        let provided =
            spawn_blocking(|| Ok::<_, Error>((maven::find_java()?.program, fetch_registry()?)))
                .await;
        let (java, folder): (OsString, _) = provided.expect("the download does not panic")?;
        let port = ReservedPort::reserve()?;
        let run = RunDir::create("registry")?;
        let mut environment = vec![("QUARKUS_HTTP_HOST", "127.0.0.1".to_owned())];
        let number = port.number().to_string();
        let mut http = http_client_builder()
            .no_proxy()
            // Tests share this client, but a connection ends with the runtime of the test that
            // opened it.
            .pool_max_idle_per_host(0);
        match scheme {
            Scheme::Http => environment.push(("QUARKUS_HTTP_PORT", number)),
            Scheme::Https => {
                let store = run.path().join(KEY_STORE);
                let pem = create_certificate(&java, run.path())?;
                let pem = Certificate::from_pem(&pem).expect("keytool writes PEM");
                http = http.tls_certs_only([pem]);
                environment.extend([
                    ("QUARKUS_HTTP_SSL_PORT", number),
                    ("QUARKUS_HTTP_INSECURE_REQUESTS", "disabled".to_owned()),
                    (
                        "QUARKUS_HTTP_SSL_CERTIFICATE_KEY_STORE_FILE",
                        store.display().to_string(),
                    ),
                    (
                        "QUARKUS_HTTP_SSL_CERTIFICATE_KEY_STORE_PASSWORD",
                        PASSWORD.to_owned(),
                    ),
                ]);
            }
        }
        let arguments = [
            "-Xmx256m",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-jar",
        ];
        let jar = folder.join(JAR).into_os_string();
        let process = ChildProcess::spawn(
            "the schema registry",
            &java,
            arguments.map(OsString::from).into_iter().chain([jar]),
            &run.path().join("registry.log"),
            None,
            |command| {
                command.current_dir(run.path()).envs(environment);
            },
        )?;
        let registry = Self {
            process: Mutex::new(process),
            http: http.build().expect("the HTTP client can be built"),
            scheme,
            port,
            run,
        };
        registry.wait_until_serving().await?;
        Ok(registry)
    }

    async fn wait_until_serving(&self) -> Result<(), Error> {
        let url = format!("{}/subjects", self.url());
        let serves = wait::wait_for(START_TIMEOUT, async || {
            if self.process().status().is_some() {
                return Some(false);
            }
            let response = self.http.get(&url).send().await.ok()?;
            response.status().is_success().then_some(true)
        })
        .await;
        match serves {
            Some(true) => Ok(()),
            Some(false) => Err(self.process().error_with_log("it ended while starting")),
            None => Err(self.process().error_with_log("it does not respond")),
        }
    }

    /// Returns the URL of Confluent's API, as it is configured in a node.
    pub fn url(&self) -> String {
        match self.scheme {
            Scheme::Http => Self::url_at(self.address()),
            Scheme::Https => format!("https://{}{API_PATH}", self.address()),
        }
    }

    /// Returns the path of the certificate, if the registry was started with TLS.
    pub fn certificate(&self) -> PathBuf {
        self.run.path().join(CERTIFICATE)
    }

    /// Returns the URL of Confluent's API at another address, for example that of a proxy.
    pub fn url_at(address: SocketAddr) -> String {
        format!("http://{address}{API_PATH}")
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port.number()))
    }

    /// Registers an Avro schema as the next version of a subject and returns its id.
    ///
    /// # Panics
    /// If the registry refuses the schema.
    pub async fn register(&self, subject: &str, schema: &Value) -> u32 {
        self.register_with_references(subject, schema, &[]).await
    }

    /// Registers an Avro schema that references others, in the same way as
    /// [`register`](Self::register). Each reference has a name, a subject and the version of that
    /// subject.
    ///
    /// # Panics
    /// If the registry refuses the schema.
    pub async fn register_with_references(
        &self,
        subject: &str,
        schema: &Value,
        references: &[(&str, &str, u32)],
    ) -> u32 {
        let reference = |(name, subject, version): &(&str, &str, u32)| json!({"name": name, "subject": subject, "version": version});
        let references: Vec<Value> = references.iter().map(reference).collect();
        let body = json!({"schema": schema.to_string(), "references": references});
        self.register_schema(subject, &body).await
    }

    /// Registers a Protobuf schema and returns its id.
    ///
    /// # Panics
    /// If the registry refuses the schema.
    pub async fn register_protobuf(&self, subject: &str) -> u32 {
        let schema = "syntax = \"proto3\"; message Note { string text = 1; }";
        let body = json!({"schema": schema, "schemaType": "PROTOBUF"});
        self.register_schema(subject, &body).await
    }

    async fn register_schema(&self, subject: &str, body: &Value) -> u32 {
        let url = format!("{}/subjects/{subject}/versions", self.url());
        let response = self.http.post(url).json(body).send().await;
        let response = response.expect("the registry responds");
        let response = response
            .text()
            .await
            .expect("the registry sends the whole response");
        let response_json: Value = serde_json::from_str(&response).unwrap_or_default();
        let id = response_json["id"]
            .as_u64()
            .and_then(|id| u32::try_from(id).ok());
        id.unwrap_or_else(|| panic!("{body} was refused for {subject}: {response}"))
    }

    /// Returns Apicurio's global id of the first version of a subject.
    ///
    /// # Panics
    /// If the registry does not have it.
    pub async fn global_id(&self, subject: &str) -> u64 {
        let path = format!("/apis/registry/v3/groups/default/artifacts/{subject}/versions/1");
        let response = self.http.get(self.url().replace(API_PATH, &path)).send();
        let response = response.await.expect("the registry responds").json().await;
        let version: Value = response.expect("the response is JSON");
        version["globalId"].as_u64().expect("it has the version")
    }

    /// Lets a subject accept only new versions that can read the data of the one before.
    ///
    /// # Panics
    /// If the registry refuses.
    pub async fn require_compatibility(&self, subject: &str) {
        let request = self.http.put(format!("{}/config/{subject}", self.url()));
        let response = request.json(&json!({"compatibility": "BACKWARD"})).send();
        let response = response.await.expect("the registry responds");
        response.error_for_status().expect("the rule is accepted");
    }

    fn process(&self) -> MutexGuard<'_, ChildProcess> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn create_certificate(java: &OsStr, folder: &Path) -> Result<Vec<u8>, Error> {
    let keytool = Path::new(java).with_file_name("keytool");
    let store = [
        "-alias",
        "registry",
        "-storepass",
        PASSWORD,
        "-keystore",
        KEY_STORE,
    ];
    let make = ["-genkeypair", "-keyalg", "EC", "-storetype", "PKCS12"];
    let name = ["-dname", "CN=localhost", "-ext", "SAN=ip:127.0.0.1"];
    let export = ["-exportcert", "-rfc", "-file", CERTIFICATE];
    for arguments in [[&make[..], &name].concat(), export.to_vec()] {
        let mut command = Command::new(&keytool);
        command.args(arguments).args(store).current_dir(folder);
        let (status, output) =
            process::run_command(&mut command).map_err(Error::io("run keytool"))?;
        if !status.success() {
            return Err(Error::CommandFailed {
                program: "keytool".to_owned(),
                status: status.to_string(),
                output,
            });
        }
    }
    fs::read(folder.join(CERTIFICATE)).map_err(Error::io("read the certificate"))
}

/// Returns the folder of the downloaded registry.
fn fetch_registry() -> Result<PathBuf, sluice_local_kafka::Error> {
    let cache = workspace::target_dir().join("schema-registry");
    maven::fetch_once(&cache, ARTIFACT, |scratch, into| {
        maven::run([
            "dependency:copy".to_owned(),
            format!("-Dartifact={ARTIFACT}"),
            format!("-DoutputDirectory={}", scratch.display()),
        ])?;
        let mut unpacking = Command::new("sh");
        unpacking.args(["-c", "tar xzf \"$1\"/*.tar.gz -C \"$2\"", "sh"]);
        unpacking.arg(scratch).arg(into);
        sluice_local_kafka::process::run_to_success("tar", &mut unpacking).map(drop)
    })
}
