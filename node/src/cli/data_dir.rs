//! Chooses where `sluice serve` keeps its registry if `cluster.data_dir` is not set.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use sluice_config::{Config, Env};

const OF_SERVICE: &str = "STATE_DIRECTORY";
const ADVICE: &str = "Set cluster.data_dir to a directory that the node can write. Or set \
                      cluster.in_memory = true, and lose the cluster's registry at each restart.";

/// Sets `cluster.data_dir` to its default and creates that directory, unless the configuration names
/// one or asks for none.
///
/// # Errors
/// A text that says why there is no such directory, and what to do.
pub(super) fn apply_default(config: &mut Config, env: &Env) -> Result<(), String> {
    if config.cluster.data_dir.is_some() || config.cluster.in_memory {
        return Ok(());
    }
    // No client finds such a node again after a restart, and several can run side by side.
    if config.http.bind.iter().all(|address| address.port() == 0) && env.get(OF_SERVICE).is_none() {
        return Ok(());
    }
    let dir = default_dir(config, env).ok_or_else(|| {
        format!("the cluster's registry has no directory, because HOME is not set. {ADVICE}")
    })?;
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.map_err(|error| {
        let dir = dir.display();
        format!("{dir} cannot be created for the cluster's registry: {error}. {ADVICE}")
    })?;
    config.cluster.data_dir = Some(dir);
    config.has_default_data_dir = true;
    Ok(())
}

/// The working directory is not used: it may be read-only, and another one at the next start.
fn default_dir(config: &Config, env: &Env) -> Option<PathBuf> {
    let absolute = |path: &str| Some(PathBuf::from(path)).filter(|path| path.is_absolute());
    // systemd and the image give each node a directory of its own. systemd may list several.
    let of_service = env.get(OF_SERVICE);
    if let Some(dir) = of_service.and_then(|dirs| absolute(dirs.split(':').next()?)) {
        return Some(dir);
    }
    let variable = |name: &str| absolute(env.get(name)?);
    let state_home =
        variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    // One user can run several nodes. The queues of one Kafka must not start on another.
    let broker = config.kafka.bootstrap_servers.first()?.to_string();
    let port = config.http.bind.first()?.port();
    let name = format!("{}-{port}", broker.replace(':', "-"));
    Some(state_home.join("sluice").join(name))
}

#[cfg(test)]
mod tests {
    use sluice_config::Flags;

    use super::*;

    fn config_and_env(variables: &[(&str, &str)]) -> (Config, Env) {
        let kafka = [("SLUICE_KAFKA__BOOTSTRAP_SERVERS", "kafka:9092,other:9092")];
        let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        let env: Env = kafka.iter().chain(variables).map(owned).collect();
        (Config::parse("", &env, &Flags::default()).unwrap(), env)
    }

    #[test]
    fn the_default_is_the_directory_of_the_service_or_one_for_the_broker_and_the_port() {
        let home = ("HOME", "/home/ada");
        for (variable, expected) in [
            (
                ("STATE_DIRECTORY", "/var/lib/sluice:/var/lib/more"),
                "/var/lib/sluice",
            ),
            (
                ("XDG_STATE_HOME", "/state"),
                "/state/sluice/kafka-9092-8080",
            ),
            (
                ("XDG_STATE_HOME", ""),
                "/home/ada/.local/state/sluice/kafka-9092-8080",
            ),
            (
                ("SLUICE_HTTP__BIND", "127.0.0.1:8081"),
                "/home/ada/.local/state/sluice/kafka-9092-8081",
            ),
        ] {
            let (config, env) = config_and_env(&[home, variable]);
            assert_eq!(default_dir(&config, &env), Some(PathBuf::from(expected)));
        }
    }

    #[test]
    fn a_node_on_a_random_port_takes_no_directory_of_the_user() {
        let variables = [("HOME", "/dev/null"), ("SLUICE_HTTP__BIND", "127.0.0.1:0")];
        let (mut config, env) = config_and_env(&variables);
        apply_default(&mut config, &env).unwrap();
        assert_eq!(config.cluster.data_dir, None);
    }

    #[test]
    fn a_node_without_a_usable_directory_is_refused_unless_it_asks_for_memory() {
        for variable in [("HOME", ""), ("HOME", "/dev/null")] {
            let (mut config, env) = config_and_env(&[variable]);
            let refusal = apply_default(&mut config, &env).unwrap_err();
            assert!(refusal.contains("cluster.in_memory"), "{refusal}");

            let in_memory = ("SLUICE_CLUSTER__IN_MEMORY", "true");
            let (mut config, env) = config_and_env(&[variable, in_memory]);
            apply_default(&mut config, &env).unwrap();
            assert_eq!(config.cluster.data_dir, None);
        }
    }
}
