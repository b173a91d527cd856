//! `sluice registry` exports the sessions and queues of a cluster to a file, and creates a new
//! cluster from it.

mod before_0_1_0;
mod file;
mod format;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sluice_config::Config;
use sluice_raft::{ConsensusError, ExportedRegistry};
use sluice_types::{Clock, SystemClock};

use crate::cli::recover;

use file::RegistryFile;
use sluice_cli::Failure;
use sluice_cli::exit_status::{EXIT_USAGE, EXIT_VOLUME};
use sluice_cli::terminal::{print_stderr, print_stdout};

/// The subcommands of `sluice registry`.
#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum RegistryCommand {
    /// Exports the sessions and queues from the volume of a stopped node, as JSON Lines
    Export(ExportArgs),
    /// Creates a new cluster with exported sessions and queues, on the empty volume of one node
    Import(ImportArgs),
}

/// The arguments of an export.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Exit status: 0 if all sessions were exported, 64 if the configuration is invalid, 74 if the volume \
cannot be read or the file cannot be written. The volume is not changed.")]
pub(crate) struct ExportArgs {
    /// The configuration file of the node. It is not read with --data-dir
    #[arg(long, value_name = "FILE", env = "SLUICE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The directory of the node's volume, instead of cluster.data_dir
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The file to create, instead of standard output. It must not exist yet
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// The arguments of an import.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The old cluster must not run any more, because both clusters would serve the same sessions.

Exit status: 0 if the volume now belongs to a new cluster, 64 if the configuration or the file is \
invalid, 74 if the volume cannot be used.")]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    pub(super) node: recover::NodeArgs,
    /// The exported file; - reads standard input
    file: PathBuf,
}

/// Exports the sessions of a volume.
pub(super) async fn export(args: &ExportArgs, data_dir: Option<&Path>) -> Result<(), Failure> {
    let no_volume = "there is no volume to read: use --data-dir, or set cluster.data_dir";
    let data_dir = data_dir.ok_or_else(|| Failure::new(EXIT_USAGE, no_volume))?;
    let failed = |why| {
        Failure::new(
            EXIT_VOLUME,
            format!("the sessions were not exported: {why}"),
        )
    };
    let sessions = export_to_output(args, data_dir)
        .await
        .map_err(failed)?
        .sessions;
    let ended = sessions.iter().filter(|s| s.is_deleting()).count();
    print_stderr(format!("sessions exported: {}", sessions.len() - ended));
    if ended > 0 {
        print_stderr(format_args!(
            "sessions left out, because they were being deleted: {ended}"
        ));
    }
    Ok(())
}

async fn export_to_output(args: &ExportArgs, data_dir: &Path) -> Result<ExportedRegistry, String> {
    let exported = sluice_raft::export(data_dir.to_owned()).await;
    let exported = exported.map_err(|error| recover::error_text(&error))?;
    let text = file::write(&exported, SystemClock.now());
    let text = text.map_err(|error| error.to_string())?;
    match &args.output {
        None => {
            let mut out = io::stdout().lock();
            let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
            written.map_err(|error| format!("standard output: {error}"))?;
        }
        Some(path) => {
            let written = File::create_new(path).and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.sync_all()
            });
            written.map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(exported)
}

/// Creates a new cluster with the sessions of a file.
pub(super) async fn import(args: &ImportArgs, config: &Config) -> Result<(), Failure> {
    let unusable = |why: String| Failure::new(EXIT_USAGE, why);
    let (data_dir, member) = recover::volume_and_member(config).map_err(unusable)?;
    let content = read_file(&args.file).map_err(|why| {
        let file = args.file.display();
        unusable(format!("the sessions were not imported: {file}: {why}"))
    })?;
    let address = member.address.clone();
    let imported = sluice_raft::import(
        data_dir.to_owned(),
        member,
        content.sessions,
        content.queues,
    )
    .await;
    let imported =
        imported.map_err(|error| Failure::new(EXIT_VOLUME, import_error_text(&error)))?;
    if content.unnamed_instances > 0 {
        print_stderr(format_args!(
            "consumer instances of the REST Proxy's API left out, because the file does not have \
             their names: {}. Their clients get 404, and must create them again",
            content.unnamed_instances
        ));
    }
    print_stdout(format_args!(
        "\
This volume now belongs to a new cluster.

  cluster     {}
  sessions    {}

Start {} now: it serves these sessions. Then start the other nodes, each with an empty
cluster.data_dir and with {address} in cluster.peers: they join as new members.
",
        imported.cluster_id, imported.session_count, config.cluster.node_name,
    ));
    Ok(())
}

fn import_error_text(error: &ConsensusError) -> String {
    match error {
        ConsensusError::NotEmpty(dir) => format!(
            "the sessions were not imported: {} is not empty. An import creates a new cluster, \
             which needs an empty volume",
            dir.display()
        ),
        _ => format!(
            "the import failed: {}. Empty the volume before you use it again",
            recover::error_text(error)
        ),
    }
}

fn read_file(path: &Path) -> Result<RegistryFile, String> {
    let mut bytes = Vec::new();
    let read = if path.as_os_str() == "-" {
        io::stdin().read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    let text = read.and_then(|_| sluice_cli::decode_text(&bytes));
    let text = text.map_err(|error| error.to_string())?;
    file::read(&text).map_err(|file_error| file_error.to_string())
}
